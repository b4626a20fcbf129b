/** Whether a command whose call failed might have been applied, or might still be. */
export type Applied = "no" | "maybe";

/** The error of a failed request. */
export class ZraftError extends Error {
  override readonly name = "ZraftError";
  /** The HTTP status: 422 if the function returned an error, and 0 if no node responded. */
  readonly status: number;
  /** A human-readable message that explains the problem and what to do about it. */
  readonly detail: string;
  /** If this is `maybe`, retry the command only with the same `requestId`. */
  readonly applied: Applied;
  /** The error value that the function returned, if any. */
  readonly error: unknown;
  /** The problem type, as `urn:zraft:problem:NAME`, if the node sent one. */
  readonly type: string | undefined;
  /** The request ID, for a call over HTTP. */
  readonly requestId: string | undefined;

  constructor(
    status: number,
    detail: string,
    applied: Applied = "no",
    error?: unknown,
    { type, requestId }: { type?: string | undefined; requestId?: string | undefined } = {},
  ) {
    super(detail);
    this.status = status;
    this.detail = detail;
    this.applied = applied;
    this.error = error;
    this.type = type;
    this.requestId = requestId;
  }
}

/** The stream cannot continue at this cursor. Start again, for a table from an export. */
export class CursorExpiredError extends ZraftError {
  declare readonly type: "urn:zraft:problem:cursor-expired";
}

/** The component has no stream of this name. */
export class NoSuchStreamError extends ZraftError {
  declare readonly type: "urn:zraft:problem:no-such-stream";
}

/** The stream is for other readers. */
export class StreamForbiddenError extends ZraftError {
  declare readonly type: "urn:zraft:problem:stream-forbidden";
}

/** The problem types that have their own class. */
const ERRORS = new Map<unknown, typeof ZraftError>([
  ["urn:zraft:problem:cursor-expired", CursorExpiredError],
  ["urn:zraft:problem:no-such-stream", NoSuchStreamError],
  ["urn:zraft:problem:stream-forbidden", StreamForbiddenError],
]);

/** Returns a copy of an error with some properties replaced. */
export function amended(
  original: ZraftError,
  changes: { detail?: string; applied?: Applied; error?: unknown; requestId?: string | undefined },
): ZraftError {
  const { status, detail, applied, error, type, requestId } = { ...original, ...changes };
  return new ZraftError(status, detail, applied, error, { type, requestId });
}

/** Parses a problem document. Returns `undefined` for anything else, such as a proxy's response. */
export function readProblem(document: unknown): ZraftError | undefined {
  if (typeof document !== "object" || document === null) return undefined;
  const { status, detail, applied, error, type } = document as Record<string, unknown>;
  if (typeof status !== "number" || typeof detail !== "string") return undefined;
  const Class = ERRORS.get(type) ?? ZraftError;
  return new Class(status, detail, applied === "maybe" ? "maybe" : "no", error, {
    type: typeof type === "string" ? type : undefined,
  });
}

/** Parses a problem document that a node sent in an event or a message. */
export function toError(document: unknown): ZraftError {
  return readProblem(document) ?? new ZraftError(0, "the node has sent an error that cannot be read", "maybe");
}

/** Whether the function itself failed. Its writes were then rolled back, and another node would fail the same way. */
export function isFunctionError(error: ZraftError): boolean {
  return error.status === 422 || error.status === 500;
}

/** Returns the message of an error together with its cause, which `fetch` reports separately. */
export function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause instanceof Error ? `${error.message}: ${error.cause.message}` : error.message;
}
