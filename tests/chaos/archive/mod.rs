//! Archives all clusters during a run, and then compares the archives with what the live peers reported.
//!
//! | module | contents |
//! |---|---|
//! | `target` | the directory that all nodes share, and its outages |
//! | `commands` | the commands of `zraft` for archives |
//! | `samples` | the hash chains of the live peers |
//! | `audit` | the checks at the end of a run |

mod audit;
mod commands;
pub mod samples;
pub mod target;

pub use audit::audit;
pub use commands::turn_on;
