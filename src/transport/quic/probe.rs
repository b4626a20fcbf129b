//! Finds the connections whose other side no longer acknowledges packets.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use super::tuning;
use crate::transport::Protocol;

/// The interval at which answers are collected. A sweep counts these ticks instead of reading the clock, so that a
/// pause of this process does not look like the silence of others.
const TICK: Duration = Duration::from_millis(25);

/// A connection is silent after this time plus [`ROUND_TRIPS`]. QUIC resends a lost probe several times meanwhile.
const MIN_SILENCE: Duration = Duration::from_millis(250);
const ROUND_TRIPS: u32 = 4;

/// Maximum length of a sweep. Connections that are undecided by then count as alive.
const MAX_TICKS: u32 = 80;

/// A packet that the other side must acknowledge.
#[derive(Debug)]
pub(super) struct Probe {
    quic: Weak<quinn::Connection>,
    received_datagrams: u64,
    timeout: Duration,
}

impl Probe {
    /// Returns `None` if the connection was dropped.
    pub(super) fn send(connection: &Weak<quinn::Connection>, protocol: Protocol) -> Option<Self> {
        let quic = connection.upgrade()?;
        let received_datagrams = quic.stats().udp_rx.datagrams;
        // quinn offers no PING, and a new stream would tell a client to go away. A larger window sends MAX_DATA.
        let window = tuning::window(protocol);
        quic.set_receive_window((window + 1).into());
        quic.set_receive_window(window.into());
        Some(Self { quic: connection.clone(), received_datagrams, timeout: MIN_SILENCE + quic.rtt() * ROUND_TRIPS })
    }

    /// Whether nothing has arrived since the probe was sent.
    pub(super) fn is_unanswered(&self) -> bool {
        self.quic.upgrade().is_some_and(|quic| quic.stats().udp_rx.datagrams == self.received_datagrams)
    }
}

/// Waits for answers, and returns the probes that have timed out.
pub(super) async fn unanswered(mut probes: BTreeMap<u64, Probe>) -> BTreeMap<u64, Probe> {
    let mut silence = Duration::ZERO;
    for _ in 0..MAX_TICKS {
        tokio::time::sleep(TICK).await;
        let before = probes.len();
        probes.retain(|_, probe| probe.is_unanswered());
        // While answers still arrive, the others may be queued behind them.
        silence = if probes.len() < before { Duration::ZERO } else { silence + TICK };
        if probes.values().all(|probe| probe.timeout <= silence) {
            break;
        }
    }
    probes.retain(|_, probe| probe.timeout <= silence);
    probes
}
