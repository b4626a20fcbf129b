/** The timeouts and intervals of a client. Tests shorten them. */
export interface Limits {
  /** How often a session checks its socket and its token. */
  tickMs: number;
  /** How long a session waits for any sign of progress from its node, despite pings. */
  silenceMs: number;
  /** How long a node may take to accept a socket, in the first round of attempts. */
  connectMs: number;
  /** The initial backoff between attempts to open a socket. */
  firstPauseMs: number;
  /** How long an event stream may be silent. Nodes send a comment every 15 s. */
  streamSilenceMs: number;
}

/** A session survives for 10 s without a node, which is long enough to detect two dead nodes in a row. */
export const LIMITS: Readonly<Limits> = {
  tickMs: 1_000,
  silenceMs: 5_000,
  connectMs: 3_000,
  firstPauseMs: 50,
  streamSilenceMs: 40_000,
};
