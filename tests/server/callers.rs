//! Who may call what, on each way into a cluster.
