//! The threads that serve connections.
//!
//! Each change of threads costs a request a wake-up, which pays only if there are cores to spare. So there are two
//! layouts:
//!
//! | work | one I/O thread | several |
//! |---|---|---|
//! | reading the UDP socket, and the links between nodes | the event loop's thread | `zraft-network` |
//! | established QUIC connections of clients | the event loop's thread | `zraft-io` |
//! | QUIC handshakes, and HTTP | `zraft-http` | `zraft-io` |

use std::io;
use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::transport::Runtimes;

/// How long a stopping node waits for a runtime to drop its tasks, which frees the ports. Work on a hung disk must not
/// prevent the node from exiting.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Drop it after the event loop has ended, and before that loop's runtime.
pub(super) struct IoThreads {
    /// Stops first: a link can still have a timer of the pool, which would panic if it were polled without its runtime.
    network: Option<Threads>,
    pool: Threads,
}

/// A runtime whose drop does not wait for ever. It is `None` only then.
struct Threads(Option<Runtime>);

impl IoThreads {
    pub(super) fn start(count: NonZeroUsize) -> io::Result<Self> {
        Ok(match count.get() {
            1 => Self { network: None, pool: Threads::start("zraft-http", 1)? },
            count => {
                Self { network: Some(Threads::start("zraft-network", 1)?), pool: Threads::start("zraft-io", count)? }
            }
        })
    }

    pub(super) fn runtimes(&self, event_loop: &Handle) -> Runtimes {
        let pool = self.pool.handle();
        let (network, clients) = self.network.as_ref().map_or((event_loop, event_loop), |it| (it.handle(), pool));
        Runtimes { network: network.clone(), handshakes: pool.clone(), clients: clients.clone() }
    }
}

impl Threads {
    fn start(name: &str, count: usize) -> io::Result<Self> {
        Ok(Self(Some(Builder::new_multi_thread().thread_name(name).worker_threads(count).enable_all().build()?)))
    }

    fn handle(&self) -> &Handle {
        self.0.as_ref().expect("it is there until the drop").handle()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_timeout(STOP_TIMEOUT);
        }
    }
}
