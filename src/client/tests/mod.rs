//! The real client under simulated time, over real QUIC on a network in memory, against stand-in nodes.
//!
//! | file | content |
//! |---|---|
//! | `cluster` | a model of a cluster: its log, sessions and members, without Raft |
//! | `node` | a stand-in node, which serves that model in the real protocol |
//! | `testbed` | five such nodes, two clusters and a client, and the faults of nodes |
//! | `slow_links`, `failover`, `connections`, `cancellation`, `ended_runtime` | stories |
//! | `simulation`, `workload` | seeded runs that mix faults, and the programs that run in them |
//!
//! A seed determines the link, the losses, the faults, the calls, quinn's random numbers and the client's first choice
//! of a peer. It does not determine the order of branches in `select!`, connection IDs, the client's secrets, request
//! IDs and jitter, or TLS, whose signatures vary in size by a few bytes. So two runs of a seed can differ in detail, a
//! failure may need a few runs to recur, and every assertion must hold for any of those choices.

mod cancellation;
mod cluster;
mod connections;
mod ended_runtime;
mod failover;
mod node;
mod simulation;
mod slow_links;
mod testbed;
mod workload;

use crate::transport::tests::network;
