/**
 * A client for zraft services and backends, for browsers and Node.js.
 *
 * - `client`: {@link Zraft}, with calls, queries and live queries over HTTP
 * - `session`: {@link Session}, over a WebSocket
 * - `live`, `shared`: live queries outside a session, on event streams or on a shared socket
 * - `streams`: {@link EventStream}, which follows a stream of events
 * - `following`, `events`: reconnection of event streams, and their parser
 * - `backends`: {@link Backend}, and the bundled {@link Kv} and {@link Locks}
 * - `service`, `codecs`: the run-time part of generated clients
 * - `calls`, `socket`, `dialer`: a session's sequence numbers, its current socket, and reconnection
 * - `requests`, `nodes`: retries, node selection and backoff
 *
 * @module
 */

export type { Backend, BackendSession, Written } from "./backends/backend.js";
export type { CompareAndSet, Kv, KvBytes, KvEntry, KvPage, KvSession } from "./backends/kv.js";
export type { AcquireOptions, Lock, Locks } from "./backends/locks.js";
export {
  type CallOptions,
  type Cluster,
  type LiveOptions,
  type QueryOptions,
  Zraft,
  type ZraftOptions,
} from "./client.js";
export * as codecs from "./codecs.js";
export { type Applied, CursorExpiredError, NoSuchStreamError, StreamForbiddenError, ZraftError } from "./error.js";
export {
  type CommandOptionsOf,
  type EphemeralCommandOptionsOf,
  type ErrorOf,
  FunctionError,
  type LiveOptionsOf,
  type QueryOptionsOf,
  Service,
  type Signatures,
  type Target,
} from "./service.js";
export type { Session, SessionCallOptions, SessionEvent, SessionOptions, SessionState } from "./session.js";
export type { EventStream, EventStreamOptions, StreamEntry } from "./streams.js";
