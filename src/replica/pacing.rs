//! Paces the queries of clients that follow a query without keys.
//!
//! Their triggers fire after every write, and a follower asks again at once. So the leader delays that next query. Delaying
//! the trigger instead would let a client see a change before it has heard of it.
//!
//! A *follower* is a series of equal queries on one stream, each sent after the trigger of the one before has fired. Its
//! first two queries run at once. Each further one starts a pause after the previous one at the earliest, so a change
//! after a quiet time is not delayed either.

use std::collections::BTreeMap;

use twox_hash::XxHash3_64;

use crate::protocol::TriggerId;
use crate::replica::SessionStreamId;
use crate::replica::triggers::StreamTrigger;

/// The shortest and the longest pause between two queries of a follower.
pub(super) const MIN_PAUSE_MS: u64 = 100;
const MAX_PAUSE_MS: u64 = 1_000;

/// Within those limits, the pause grows so that all followers together send this many queries in a millisecond.
const QUERIES_PER_MS: u64 = 4;

/// Maximum number of followers that are expected to ask again. Further ones are not paced.
const MAX_EXPECTED: usize = 1 << 16;

/// The followers of one leader.
#[derive(Default)]
pub(super) struct Pacing {
    /// The queries that might arm a keyless trigger, and those that have.
    asking: BTreeMap<StreamTrigger, Follower>,
    /// The followers whose trigger has fired. Its ID tells apart those with the same query.
    expected: BTreeMap<(SessionStreamId, RequestHash, TriggerId), Expected>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RequestHash(u64);

struct Follower {
    request: RequestHash,
    /// When its next query may start.
    next_ms: u64,
}

struct Expected {
    next_ms: u64,
    /// A query after this time counts as the first of a new follower.
    until_ms: u64,
}

impl Pacing {
    /// Records a query that is to arm a trigger, and returns when it may start.
    pub(super) fn asked(&mut self, (stream, id): StreamTrigger, request: &[u8], now_ms: u64) -> u64 {
        let request = RequestHash(XxHash3_64::oneshot(request));
        let equal = (stream, request, TriggerId(0))..=(stream, request, TriggerId(u64::MAX));
        let earlier = self.expected.extract_if(equal, |_, _| true).next();

        let start_ms = earlier.map(|(_, expected)| expected.next_ms.max(now_ms));
        let next_ms = start_ms.map_or(now_ms, |start_ms| start_ms + self.pause_ms());
        self.asking.insert((stream, id), Follower { request, next_ms });
        start_ms.unwrap_or(now_ms)
    }

    pub(super) fn fired(&mut self, (stream, id): StreamTrigger, now_ms: u64) {
        if let Some(Follower { request, next_ms }) = self.asking.remove(&(stream, id))
            && self.expected.len() < MAX_EXPECTED
        {
            let until_ms = next_ms.max(now_ms) + self.pause_ms();
            self.expected.insert((stream, request, id), Expected { next_ms, until_ms });
        }
    }

    /// Forgets a query that has failed or has keys, or whose trigger was disarmed.
    pub(super) fn forget(&mut self, name: StreamTrigger) {
        self.asking.remove(&name);
    }

    pub(super) fn forget_stream(&mut self, stream: SessionStreamId) {
        self.asking.extract_if((stream, TriggerId(0))..=(stream, TriggerId(u64::MAX)), |_, _| true).for_each(drop);
    }

    pub(super) fn tick(&mut self, now_ms: u64) {
        self.expected.retain(|_, expected| expected.until_ms > now_ms);
    }

    fn pause_ms(&self) -> u64 {
        let followers = (self.asking.len() + self.expected.len()) as u64;
        (followers / QUERIES_PER_MS).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets followers of one query ask again as soon as they can for ten seconds. Returns how often each has asked.
    fn queries_under_load(followers: u64) -> Vec<u64> {
        let mut pacing = Pacing::default();
        let mut ids = 0..;
        let mut ask = |pacing: &mut Pacing, now_ms| {
            let name = (SessionStreamId(1), TriggerId(ids.next().unwrap()));
            (name, pacing.asked(name, b"same", now_ms))
        };
        let mut running: Vec<_> = (0..followers).map(|_| (ask(&mut pacing, 0), 1)).collect();
        for now_ms in (10..10_000).step_by(10) {
            pacing.tick(now_ms);
            for (query, count) in running.iter_mut().filter(|((_, start_ms), _)| *start_ms <= now_ms) {
                pacing.fired(query.0, now_ms);
                *query = ask(&mut pacing, now_ms);
                *count += 1;
            }
        }
        running.into_iter().map(|(_, count)| count).collect()
    }

    #[test]
    fn each_follower_keeps_its_own_pace_until_there_are_many() {
        assert_eq!(queries_under_load(1), [102]);
        assert_eq!(queries_under_load(200), [102; 200]);
        assert!(queries_under_load(2_000).iter().all(|count| (20..=23).contains(count)));
    }

    #[test]
    fn nothing_is_left_of_a_follower_that_stops() {
        let mut pacing = Pacing::default();
        let names = [1, 2, 3].map(|number| (SessionStreamId(number), TriggerId(1)));
        names.iter().for_each(|name| assert_eq!(pacing.asked(*name, b"", 5), 5));
        pacing.forget(names[0]);
        pacing.forget_stream(names[1].0);
        pacing.fired(names[2], 5);
        pacing.tick(5 + MIN_PAUSE_MS);
        assert!(pacing.asking.is_empty() && pacing.expected.is_empty());
    }
}
