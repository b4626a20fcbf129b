/**
 * Calls services of zraft clusters, from browsers and Node.js.
 *
 * - `client`: {@link Zraft}, with calls, queries and live queries over HTTP
 * - `session`: {@link Session}, over a WebSocket
 * - `calls`, `socket`, `dialer`: the numbering of its calls, one of its sockets, and how it finds the next one
 * - `requests`, `nodes`: which node is asked, when, and how often
 *
 * @module
 */

export { type CallOptions, type LiveOptions, type QueryOptions, Zraft, type ZraftOptions } from "./client.js";
export { type Applied, ZraftError } from "./error.js";
export type { Session, SessionCallOptions, SessionEvent, SessionOptions, SessionState } from "./session.js";
