/** The time limits of a client. Tests shorten them. */
export interface Limits {
  /** How often a session checks its socket and its token. */
  tickMs: number;
  /** How long the node of a session may be silent, although it is pinged. */
  silenceMs: number;
  /** How long a node may take to accept a socket, in the first round of attempts. */
  connectMs: number;
  /** The first pause between two attempts to open a socket. */
  firstPauseMs: number;
  /** How long an event stream may be silent. Nodes send a comment every 15 s. */
  streamSilenceMs: number;
}

/** A session survives for 10 s without a node: enough to notice that its node is dead, and to find another one dead too. */
export const LIMITS: Readonly<Limits> = {
  tickMs: 1_000,
  silenceMs: 5_000,
  connectMs: 3_000,
  firstPauseMs: 50,
  streamSilenceMs: 40_000,
};
