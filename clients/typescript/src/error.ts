/** Whether a command may have been applied, or may still be, although its call has failed. */
export type Applied = "no" | "maybe";

/** What went wrong with a call. */
export class ZraftError extends Error {
  override readonly name = "ZraftError";
  /** The status of HTTP: 422 if the function has returned an error, 0 if no node has answered. */
  readonly status: number;
  /** What is wrong and what to do, for people. */
  readonly detail: string;
  /** After `maybe`, retry a command only with `requestId`. */
  readonly applied: Applied;
  /** The error that the function has returned, if it has. */
  readonly error: unknown;
  /** The kind of the problem, as `urn:zraft:problem:NAME`, if a node has named it. */
  readonly type: string | undefined;
  /** The request ID of a call by HTTP. */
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

/** Returns a copy of an error with other members. */
export function amended(
  original: ZraftError,
  changes: { detail?: string; applied?: Applied; requestId?: string | undefined },
): ZraftError {
  const { status, detail, applied, error, type, requestId } = { ...original, ...changes };
  return new ZraftError(status, detail, applied, error, { type, requestId });
}

/** Reads a problem document. None if something else has answered, such as a proxy. */
export function readProblem(document: unknown): ZraftError | undefined {
  if (typeof document !== "object" || document === null) return undefined;
  const { status, detail, applied, error, type } = document as Record<string, unknown>;
  if (typeof status !== "number" || typeof detail !== "string") return undefined;
  return new ZraftError(status, detail, applied === "maybe" ? "maybe" : "no", error, {
    type: typeof type === "string" ? type : undefined,
  });
}

/** Reads a problem document that a node has sent in an event or a message. */
export function toError(document: unknown): ZraftError {
  return readProblem(document) ?? new ZraftError(0, "the node has sent an error that cannot be read", "maybe");
}

/** Whether the function itself has failed. Nothing was written then, and another node would say the same. */
export function isOfFunction(error: ZraftError): boolean {
  return error.status === 422 || error.status === 500;
}

/** The message of an error, with its cause: `fetch` keeps the two apart. */
export function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause instanceof Error ? `${error.message}: ${error.cause.message}` : error.message;
}
