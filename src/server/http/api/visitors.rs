//! Limits what one network address can take of the limits that all anonymous callers share.
//!
//! Only public addresses are limited. A loopback or private one usually belongs to a proxy, behind which all visitors
//! look the same.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::server::http::api::error::ApiError;

/// Maximum number of anonymous requests, event streams and WebSockets of one address.
const MAX_VISITS_OF_ADDRESS: usize = 128;

/// The number of open visits of each address that has any, so the connections bound its size. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Visitors(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// Counts a request or a stream against its address until it is dropped.
#[derive(Debug)]
pub(super) struct Visit {
    visitors: Visitors,
    network: IpAddr,
}

impl Visitors {
    /// Counts a visit. Returns `None` if its address has no limit.
    pub(super) fn admit(&self, address: Option<IpAddr>) -> Result<Option<Visit>, ApiError> {
        let Some(network) = address.and_then(public_network) else { return Ok(None) };
        let mut counts = self.counts();
        let count = counts.entry(network).or_default();
        if *count >= MAX_VISITS_OF_ADDRESS {
            return Err(ApiError::too_much(
                "your address has too many anonymous requests and streams on this node; close some, or send a token",
            ));
        }
        *count += 1;
        Ok(Some(Visit { visitors: self.clone(), network }))
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.visitors.counts().entry(self.network) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// The addresses that count as one visitor, if they are public. With IPv6, a single host can use a whole /64.
fn public_network(address: IpAddr) -> Option<IpAddr> {
    match address.to_canonical() {
        IpAddr::V4(v4) if v4.is_loopback() || v4.is_private() || v4.is_link_local() => None,
        // 100.64.0.0/10 (RFC 6598), which container networks use too.
        IpAddr::V4(v4) if matches!(v4.octets(), [100, 64..128, ..]) => None,
        IpAddr::V6(v6) if v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local() => None,
        IpAddr::V6(v6) => Some(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into()),
        v4 => Some(v4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_public_address_cannot_take_the_room_of_others() {
        let visitors = Visitors::default();
        let admit = |address: &str| visitors.admit(address.parse().ok());
        for (first, same, other) in
            [("192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"), ("2001:db8::1", "2001:db8::2", "2001:db8:0:1::1")]
        {
            let mut visits: Vec<_> = std::iter::from_fn(|| admit(first).ok().flatten()).collect();
            assert_eq!(visits.len(), MAX_VISITS_OF_ADDRESS);
            assert!(admit(same).is_err() && admit(other).is_ok());
            visits.pop();
            assert!(admit(same).is_ok());
        }
        for proxy in ["127.0.0.1", "10.0.0.1", "100.64.0.1", "::1", "fd00::1"] {
            assert!(admit(proxy).unwrap().is_none(), "{proxy}");
        }
        assert!(visitors.counts().is_empty());
    }
}
