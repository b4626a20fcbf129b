import type { CallOptions, LiveOptions, QueryOptions } from "../client.js";
import { bytes } from "../codecs.js";
import { type Applied, amended, describe, ZraftError } from "../error.js";
import type { Session, SessionCallOptions, SessionOptions, SessionState } from "../session.js";
import { type Format, JSON_FORMAT } from "./formats.js";

/** Maximum size of a command or a query. A node ends the session for a larger command. */
const MAX_DATA_BYTES = 1 << 20;

/** How a service refuses a backend's request. These words are part of the protocol, and no backend can send them. */
const REFUSED_BY_A_SERVICE = /^(the service has no function|this is no call of a function)/;

/** The outcome of a command. */
export interface Written<Reply = Uint8Array> {
  reply: Reply;
  /** The command's log index. It grows with every command, so it can serve as a fencing token. */
  index: number;
}

/** Carries bytes to one cluster. */
export interface Transport {
  write(data: Uint8Array, options: CallOptions): Promise<Written & { requestId: string }>;
  query(data: Uint8Array, options: QueryOptions): Promise<{ reply: Uint8Array }>;
  session(options: SessionOptions): Promise<Session>;
}

/** A client for a cluster that runs a backend. If the backend refuses a request, the error has status 422. */
export class Backend<Command = Uint8Array, Query = Uint8Array, Reply = Uint8Array> {
  readonly #transport: Transport;
  readonly #format: Format;

  /** @internal */
  constructor(transport: Transport, format: Format) {
    this.#transport = transport;
    this.#format = format;
  }

  /** Sends a command, which runs exactly once even if it has to be resent. */
  async write(command: Command, options: CallOptions = {}): Promise<Written<Reply>> {
    refuseOptions(options, ["ephemeral"], "in");
    const data = encode(this.#format, command);
    const { reply, index, requestId } = await this.#transport.write(data, options).catch(explain);
    return { reply: decoded(() => this.#format.decode(reply), "maybe", requestId), index };
  }

  /** Sends a query. It observes every command that was acknowledged before it. */
  async query(query: Query, options: QueryOptions = {}): Promise<Reply> {
    const { reply } = await this.#transport.query(encode(this.#format, query), options).catch(explain);
    return decoded(() => this.#format.decode(reply), "no");
  }

  /** Opens a session, which offers ordered commands, ephemeral data and live queries. */
  async session(options: SessionOptions = {}): Promise<BackendSession<Command, Query, Reply>> {
    return new BackendSession(await this.#transport.session(options), this.#format);
  }
}

/** Like a {@link Session}, but with a backend. */
export class BackendSession<Command = Uint8Array, Query = Uint8Array, Reply = Uint8Array> {
  readonly #session: Session;
  readonly #format: Format;

  /** @internal */
  constructor(session: Session, format: Format) {
    this.#session = session;
    this.#format = format;
  }

  get state(): SessionState {
    return this.#session.state;
  }

  /** The ID that the backend sees. The first command assigns it. */
  get id(): number | undefined {
    return this.#session.id;
  }

  /** @internal */
  get timeoutMs(): number {
    return this.#session.timeoutMs;
  }

  /** Sends a command. With `ephemeral`, the backend gets the session's ID, and later learns of its end. */
  async write(command: Command, options: SessionCallOptions = {}): Promise<Written<Reply>> {
    refuseOptions(options, ["requestId", "timeoutMs", "signal"], "outside");
    const args = [encode(this.#format, command)];
    const { result, index } = await this.#session.callWithIndex("write", args, options).catch(explain);
    return { reply: this.#decode(result, "maybe"), index };
  }

  /** Sends a query. While the session is suspended, this waits. */
  async query(query: Query): Promise<Reply> {
    return this.#decode(await this.#session.query("query", [encode(this.#format, query)]).catch(explain), "no");
  }

  /**
   * Yields the answer to a query, and then each that differs. A slow reader skips to the latest. A refusal goes to
   * `onError`, and the query continues. Without that callback, it ends the query.
   */
  async *live(query: Query, options: Pick<LiveOptions, "signal" | "onError"> = {}): AsyncGenerator<Reply, void> {
    try {
      const { signal, onError: report } = options;
      const onError = report && ((error: ZraftError) => report(withValue(error)));
      const results = this.#session.live("query", [encode(this.#format, query)], { signal, onError });
      for await (const result of results) yield this.#decode(result, "no");
    } catch (error) {
      explain(error);
    }
  }

  /** Ends the session. The backend then removes its ephemeral data. */
  close(): void {
    this.#session.close();
  }

  #decode(result: unknown, applied: Applied): Reply {
    return decoded(() => this.#format.decode(bytes.decode(result) as Uint8Array), applied);
  }
}

/** Runs a function that encodes a message, and reports its error as that of a request. */
export function encoded<T>(convert: () => T): T {
  try {
    return convert();
  } catch (error) {
    throw error instanceof ZraftError ? error : new ZraftError(400, `the message cannot be sent: ${describe(error)}`);
  }
}

/** Like {@link encoded}, for a reply. */
export function decoded<T>(convert: () => unknown, applied: Applied, requestId?: string): T {
  try {
    return convert() as T;
  } catch (error) {
    const detail = `the reply cannot be read; does the cluster run another backend? ${describe(error)}`;
    throw new ZraftError(502, detail, applied, undefined, { requestId });
  }
}

function encode(format: Format, message: unknown): Uint8Array {
  const data = encoded(() => format.encode(message));
  if (data.length <= MAX_DATA_BYTES) return data;
  throw new ZraftError(413, `the message has ${data.length} bytes, and the node accepts ${MAX_DATA_BYTES}: send less`);
}

/** Ignoring one of these options would silently drop a guarantee. */
function refuseOptions(options: object, names: string[], where: "in" | "outside"): void {
  const name = names.find((name) => (options as Record<string, unknown>)[name]);
  if (name !== undefined) throw new TypeError(`${name} is only for commands ${where} a session`);
}

/** Decodes a refusal that is JSON. */
function withValue(refusal: ZraftError): ZraftError {
  if (refusal.status !== 422 || refusal.error !== undefined) return refusal;
  try {
    return amended(refusal, { error: JSON_FORMAT.decode(new TextEncoder().encode(refusal.detail)) });
  } catch {
    return refusal;
  }
}

function explain(error: unknown): never {
  if (!(error instanceof ZraftError)) throw error;
  if (!REFUSED_BY_A_SERVICE.test(error.detail)) throw withValue(error);
  throw amended(error, { detail: `the cluster runs a service, not a backend, so call its functions: ${error.detail}` });
}
