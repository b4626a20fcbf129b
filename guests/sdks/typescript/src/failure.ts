/** The error of a function. Its caller gets the value `error`, and its writes are rolled back. */
export class Failure<E = unknown> extends Error {
  /** Keeps other errors from passing for this one. */
  declare private readonly brand: never;
  readonly error: E;

  /** @internal */
  constructor(error: E) {
    super(typeof error === "string" ? error : "the function has returned an error");
    this.name = "Failure";
    this.error = error;
  }
}

/**
 * Creates the error of a function that declares `errors`. Return it, and its type is checked. Code that the function
 * calls can also throw it.
 */
export function fail<const E>(error: E): Failure<E> {
  return new Failure(error);
}
