//! Closes the client endpoints of a single-threaded runtime that is about to end.
//!
//! Dropping the clients is not enough: background tasks may hold clones, and once the runtime drops those, nothing is
//! left to send the packets. Nodes would keep the connections until their idle timeout.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use tokio::runtime::{Handle, Id};

use super::{Endpoint, Inner};
use crate::transport::CloseCode;
use crate::transport::quic::tunnel::client::Tunnel;

/// How often to yield at least: a dropped session wakes its task, which wakes those of its connection and endpoint.
const MIN_TURNS: usize = 16;

thread_local! {
    /// The client endpoints that this thread has opened, with their runtimes.
    static OPENED: RefCell<Vec<(Id, Weak<Inner>)>> = const { RefCell::new(Vec::new()) };

    /// Their tunnels. One outlives its endpoint while the last packets are being sent.
    static TUNNELS: RefCell<Vec<(Id, Weak<Tunnel>)>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn register(endpoint: &Endpoint) {
    OPENED.with_borrow_mut(|opened| {
        // Only before the list would grow, so that opening thousands does not take quadratic time.
        if opened.len() == opened.capacity() {
            opened.retain(|(_, inner)| inner.strong_count() > 0);
        }
        opened.push((Handle::current().id(), Arc::downgrade(&endpoint.inner)));
    });

    if let Some(tunnel) = &endpoint.inner.tunnel {
        TUNNELS.with_borrow_mut(|tunnels| {
            tunnels.retain(|(_, tunnel)| tunnel.strong_count() > 0);
            tunnels.push((Handle::current().id(), Arc::downgrade(tunnel)));
        });
    }
}

impl Endpoint {
    /// Closes all client endpoints of the current runtime. Only tunnels wait for the network, and briefly.
    pub(crate) async fn close_all_clients() {
        run_ready_tasks().await;
        OPENED.with_borrow(|opened| {
            let own = opened.iter().filter(|(runtime, _)| *runtime == Handle::current().id());
            for inner in own.filter_map(|(_, inner)| inner.upgrade()) {
                inner.quic.close(CloseCode::SHUTDOWN.var_int(), b"the client has finished");
            }
        });
        run_ready_tasks().await;

        let tunnels: Vec<_> = TUNNELS.with_borrow(|tunnels| {
            let own = tunnels.iter().filter(|(runtime, _)| *runtime == Handle::current().id());
            own.filter_map(|(_, tunnel)| tunnel.upgrade()).collect()
        });
        join_all(tunnels.iter().map(|tunnel| tunnel.close())).await;
    }
}

/// Each turn runs only a limited number of tasks, so more tasks need more turns.
async fn run_ready_tasks() {
    for _ in 0..MIN_TURNS + Handle::current().metrics().num_alive_tasks() {
        tokio::task::yield_now().await;
    }
}
