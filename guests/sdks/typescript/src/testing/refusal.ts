/** The cluster's own reason to refuse or abort a call. */
export class Refusal extends Error {
  readonly kind: "forbidden" | "not-ephemeral" | "read-only" | "duplicate" | "limit" | "undeclared";

  /** @internal */
  constructor(kind: Refusal["kind"], message: string) {
    super(message);
    this.name = "Refusal";
    this.kind = kind;
  }
}

/** @internal */
export function checkSize(what: string, bytes: number, maxBytes: number): void {
  if (bytes > maxBytes) throw new Refusal("limit", `${what} has ${bytes} bytes, and the limit is ${maxBytes}`);
}
