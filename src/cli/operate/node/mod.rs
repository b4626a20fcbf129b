//! The commands that set up and run a node.

pub(in crate::cli) mod cert;
pub(in crate::cli) mod config;
pub(in crate::cli) mod serve;
pub(in crate::cli) mod token;
