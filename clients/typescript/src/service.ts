import type { CallOptions, Cluster, LiveOptions, QueryOptions } from "./client.js";
import { type Codec, named } from "./codecs.js";
import { describe, ZraftError } from "./error.js";
import type { Session, SessionCallOptions } from "./session.js";

/** What a generated client sends its calls to. */
export type Target = Cluster | Session;

/** The options of a generated client's methods, by the kind of its target. */
interface Options {
  cluster: { command: CallOptions; ephemeral: CallOptions; query: QueryOptions; live: LiveOptions };
  session: { command: NoOptions; ephemeral: SessionCallOptions; query: NoOptions; live: LiveOptions };
}
type NoOptions = Record<string, never>;

export type CommandOptionsOf<T extends Target> = Options[T["kind"]]["command"];
export type EphemeralCommandOptionsOf<T extends Target> = Options[T["kind"]]["ephemeral"];
export type QueryOptionsOf<T extends Target> = Options[T["kind"]]["query"];
export type LiveOptionsOf<T extends Target> = Options[T["kind"]]["live"];

/** A function's name in WIT, and the codecs of its values. */
export interface Signature {
  name: string;
  params: (readonly [name: string, value: Codec])[];
  result?: Codec;
  error?: Codec;
}

/** The functions of a service, by the names of their methods. */
export type Signatures = Record<string, Signature>;

/** An error that a function has returned to a generated client. Its writes were rolled back. */
export class FunctionError<Method = string, Value = unknown> extends ZraftError {
  /** The method that was called. */
  readonly method: Method;
  declare readonly error: Value;

  /** @internal */
  constructor({ status, detail, applied, type, requestId }: ZraftError, method: Method, error: Value) {
    super(status, detail, applied, error, { type, requestId });
    this.method = method;
  }
}

/** The errors of some methods, as a union that `method` discriminates. */
export type ErrorOf<Errors, Method extends keyof Errors> = { [M in Method]: FunctionError<M, Errors[M]> }[Method];

/** The service of each error. Two services can have methods of the same name. */
const origins = new WeakMap<FunctionError, Signatures>();

/** Runs the methods of a generated client. Programs do not need it. */
export class Service {
  readonly #target: Target;
  readonly #signatures: Signatures;

  constructor(target: Target, signatures: Signatures) {
    if (target.kind !== "cluster" && target.kind !== "session") {
      throw new TypeError('a generated client takes a session, or a cluster such as zraft.cluster("seats")');
    }
    this.#target = target;
    this.#signatures = signatures;
  }

  static isError(signatures: Signatures, error: unknown, method: string | undefined): boolean {
    const isOfService = error instanceof FunctionError && origins.get(error) === signatures;
    return isOfService && (method === undefined || method === error.method);
  }

  call<T>(method: string, args: unknown[], options: CallOptions & SessionCallOptions = {}): Promise<T> {
    return this.#request("call", method, args, options);
  }

  query<T>(method: string, args: unknown[], options: QueryOptions = {}): Promise<T> {
    return this.#request("query", method, args, options);
  }

  async *live<T>(method: string, args: unknown[], { signal, onError }: LiveOptions = {}): AsyncGenerator<T, void> {
    const signature = this.#signature(method);
    const options = { signal, onError: onError && ((error: ZraftError) => onError(this.#typed(method, error))) };
    try {
      for await (const json of this.#target.live(signature.name, encode(signature, args), options)) {
        yield decode(signature.result, json, "no") as T;
      }
    } catch (error) {
      throw error instanceof ZraftError ? this.#typed(method, error) : error;
    }
  }

  async #request<T>(
    kind: "call" | "query",
    method: string,
    args: unknown[],
    options: CallOptions & SessionCallOptions,
  ): Promise<T> {
    // Ignoring one of these would silently drop a guarantee.
    const isSession = this.#target.kind === "session";
    const unsupported = isSession ? (["requestId", "timeoutMs", "signal"] as const) : (["ephemeral"] as const);
    const option = unsupported.find((option) => options[option]);
    if (option !== undefined)
      throw new TypeError(`${option} is only for calls ${isSession ? "outside" : "in"} a session`);
    const signature = this.#signature(method);
    try {
      const json = await this.#target[kind](signature.name, encode(signature, args), options);
      return decode(signature.result, json, kind === "call" ? "maybe" : "no") as T;
    } catch (error) {
      throw error instanceof ZraftError ? this.#typed(method, error) : error;
    }
  }

  #signature(method: string): Signature {
    return this.#signatures[method] as Signature;
  }

  /** Converts the error of a function. Other errors stay as they are, and so does a value of another type. */
  #typed(method: string, error: ZraftError): ZraftError {
    // Only a proxy's 422 leaves a call in doubt.
    if (error.status !== 422 || error.applied === "maybe") return error;
    try {
      const typed = new FunctionError(error, method, this.#signature(method).error?.decode(error.error));
      origins.set(typed, this.#signatures);
      return typed;
    } catch {
      return error;
    }
  }
}

function encode({ params }: Signature, args: unknown[]): object {
  try {
    return Object.fromEntries(params.map(([name, codec], at) => [name, named(name, () => codec.encode(args[at]))]));
  } catch (error) {
    throw new ZraftError(400, `the arguments cannot be sent: ${describe(error)}`);
  }
}

function decode(codec: Codec | undefined, json: unknown, applied: ZraftError["applied"]): unknown {
  try {
    return codec?.decode(json);
  } catch (error) {
    throw new ZraftError(502, `the result has another type, so generate the client again: ${describe(error)}`, applied);
  }
}
