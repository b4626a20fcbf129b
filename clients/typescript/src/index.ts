/**
 * A client for zraft services, for browsers and Node.js.
 *
 * - `client`: {@link Zraft}, with calls, queries and live queries over HTTP
 * - `session`: {@link Session}, over a WebSocket
 * - `calls`, `socket`, `dialer`: a session's sequence numbers, its current socket, and reconnection
 * - `requests`, `nodes`: retries, node selection and backoff
 *
 * @module
 */

export { type CallOptions, type LiveOptions, type QueryOptions, Zraft, type ZraftOptions } from "./client.js";
export { type Applied, ZraftError } from "./error.js";
export type { Session, SessionCallOptions, SessionEvent, SessionOptions, SessionState } from "./session.js";
