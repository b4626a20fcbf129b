//! A queue in which identities take turns, and so do the connections of each identity.
//!
//! This is self-clocked fair queueing on two levels. Turns go by cost, so a client with cheap requests gets many turns
//! for each of a client with expensive ones.
//!
//! An origin whose items are dropped keeps its turn for its retry. Otherwise it would never be served while a round takes
//! longer than one of its attempts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use twox_hash::XxHash3_64;

use crate::types::SessionId;

/// Maximum number of turns that are kept for members that have left. At the limit, all are forgotten.
const MAX_KEPT_TURNS: usize = 1_024;

/// Tells sessions from connections, which are numbered independently.
const SESSION_BIT: u64 = 1 << 63;

/// Where a request comes from. Requests of one origin keep their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// A hash of the client's name. A collision only makes two clients share their turns.
    identity: u64,
    connection: u64,
}

impl Origin {
    /// `client` is the name in the access list, or `None` for administrators. `connection` is any number that tells the
    /// client's connections apart.
    #[must_use]
    pub fn new(client: Option<&str>, connection: u64) -> Self {
        Self { identity: client.map_or(0, |client| XxHash3_64::oneshot(client.as_bytes())), connection }
    }

    /// The origin of a session's requests, on whichever stream they come.
    pub(crate) fn of_session(client: Option<&str>, session: SessionId) -> Self {
        Self::new(client, SESSION_BIT | session.0)
    }
}

/// The waiting items of all origins. Its owner bounds the length. No identity or connection in it is empty.
pub(crate) struct FairQueue<T> {
    identities: Turns<Turns<VecDeque<T>>>,
    /// The items of the origins that take no turns for now.
    held: BTreeMap<Origin, VecDeque<T>>,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { identities: Turns::default(), held: BTreeMap::new(), len: 0 }
    }
}

impl<T> FairQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many items are not held.
    pub(crate) fn ready_len(&self) -> usize {
        self.len - self.held.values().map(VecDeque::len).sum::<usize>()
    }

    pub(crate) fn is_held(&self, origin: Origin) -> bool {
        self.held.contains_key(&origin)
    }

    /// Whether an origin waits for its turn.
    pub(crate) fn contains(&self, origin: Origin) -> bool {
        self.identities.members.get(&origin.identity).is_some_and(|of| of.members.contains_key(&origin.connection))
    }

    /// Whether any connection of an origin's identity waits for its turn.
    pub(crate) fn contains_identity(&self, origin: Origin) -> bool {
        self.identities.members.contains_key(&origin.identity)
    }

    /// Adds an item behind the others of its origin, each of which costs about `cost`, in any unit.
    pub(crate) fn push(&mut self, origin: Origin, cost: u64, item: T) {
        self.items_of(origin, cost).push_back(item);
        self.len += 1;
    }

    /// Returns an item that was not served, ahead of the others of its origin.
    #[cfg(feature = "server")]
    pub(crate) fn put_back(&mut self, origin: Origin, item: T) {
        self.items_of(origin, 0).push_front(item);
        self.len += 1;
    }

    fn items_of(&mut self, origin: Origin, cost: u64) -> &mut VecDeque<T> {
        match self.held.get_mut(&origin) {
            Some(items) => items,
            None => self.identities.join(origin.identity, cost).join(origin.connection, cost),
        }
    }

    /// The item whose turn it is.
    pub(crate) fn peek(&self) -> Option<(Origin, &T)> {
        let identity = self.identities.first()?;
        let connections = &self.identities.members[&identity];
        let connection = connections.first()?;
        Some((Origin { identity, connection }, connections.members[&connection].front()?))
    }

    /// Removes that item. Its origin's next turn comes after the others were served for `cost`.
    pub(crate) fn pop(&mut self, cost: u64) -> Option<T> {
        self.remove_first(Some(cost))
    }

    /// Removes that item without serving it.
    pub(crate) fn discard(&mut self) -> Option<T> {
        self.remove_first(None)
    }

    fn remove_first(&mut self, cost: Option<u64>) -> Option<T> {
        let connections = self.identities.first_mut()?;
        let items = connections.first_mut().expect("no identity is empty");
        let item = items.pop_front().expect("no connection is empty");

        let has_more = !items.is_empty();
        connections.end_turn(cost, has_more);
        let has_more = !connections.members.is_empty();
        self.identities.end_turn(cost, has_more);
        self.len -= 1;
        Some(item)
    }

    /// Takes the origin whose turn it is out of the turns, until it is released.
    pub(crate) fn hold_first(&mut self) {
        let Some((origin, _)) = self.peek() else { return };
        let connections = self.identities.first_mut().expect("it was just seen");
        self.held.insert(origin, std::mem::take(connections.first_mut().expect("no identity is empty")));

        connections.end_turn(None, false);
        let has_more = !connections.members.is_empty();
        self.identities.end_turn(None, has_more);
    }

    /// Gives the held origins their turns back, if their first item is ready.
    pub(crate) fn release(&mut self, is_ready: impl Fn(Origin, &T) -> bool) {
        for (origin, items) in self.held.extract_if(.., |origin, items| is_ready(*origin, &items[0])) {
            *self.identities.join(origin.identity, 0).join(origin.connection, 0) = items;
        }
    }

    /// All items, which keep their places.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let ready = self.identities.members.values_mut().flat_map(|connections| connections.members.values_mut());
        ready.chain(self.held.values_mut()).flatten()
    }

    /// Removes and returns the matching items.
    pub(crate) fn extract(&mut self, mut is_wanted: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut extracted = Vec::new();
        let mut has_others = |items: &mut VecDeque<T>| {
            let mut kept = Vec::from(std::mem::take(items));
            extracted.extend(kept.extract_if(.., |item| is_wanted(item)));
            *items = kept.into();
            !items.is_empty()
        };

        self.held.retain(|_, items| has_others(items));
        self.identities.retain(|connections| {
            connections.retain(&mut has_others);
            !connections.members.is_empty()
        });
        self.len -= extracted.len();
        extracted
    }
}

/// Members that take turns. Each has exactly one turn in `order`.
struct Turns<M> {
    members: BTreeMap<u64, M>,
    order: BinaryHeap<Reverse<Turn>>,
    /// The finish of each member that has left without being served.
    kept: BTreeMap<u64, u64>,
    /// The virtual time: the latest finish of a served turn.
    now: u64,
    /// The member that was served last, and the cost of its item.
    last_served: Option<(u64, u64)>,
    last_number: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    /// The virtual time at which the member's next item would end, if all members were served at once.
    finish: u64,
    /// Breaks ties in favor of the member that has waited longer.
    number: u64,
    member: u64,
}

impl<M> Default for Turns<M> {
    fn default() -> Self {
        Self {
            members: BTreeMap::new(),
            order: BinaryHeap::new(),
            kept: BTreeMap::new(),
            now: 0,
            last_served: None,
            last_number: 0,
        }
    }
}

impl<M: Default> Turns<M> {
    fn join(&mut self, member: u64, cost: u64) -> &mut M {
        if !self.members.contains_key(&member) {
            let finish = self.kept.remove(&member).unwrap_or(self.start_of(member) + cost);
            self.schedule(member, finish);
        }
        self.members.entry(member).or_default()
    }

    /// The virtual time at which a member joins: halfway through another's item. From its end, a member with a light load
    /// would wait for the next item of that backlog too.
    fn start_of(&self, member: u64) -> u64 {
        match self.last_served {
            Some((other, cost)) if other != member => self.now.saturating_sub(cost / 2),
            _ => self.now,
        }
    }

    fn schedule(&mut self, member: u64, finish: u64) {
        self.last_number += 1;
        self.order.push(Reverse(Turn { finish, number: self.last_number, member }));
    }

    fn first(&self) -> Option<u64> {
        self.order.peek().map(|Reverse(turn)| turn.member)
    }

    fn first_mut(&mut self) -> Option<&mut M> {
        self.members.get_mut(&self.first()?)
    }

    /// `cost` is `None` if the first member was not served.
    fn end_turn(&mut self, cost: Option<u64>, has_more: bool) {
        if cost.is_none() && has_more {
            return;
        }
        let Reverse(turn) = self.order.pop().expect("a member has the turn");
        if !has_more {
            self.members.remove(&turn.member);
        }
        let Some(cost) = cost else { return self.keep(&turn) };

        self.now = self.now.max(turn.finish);
        self.last_served = Some((turn.member, cost));
        if has_more {
            self.schedule(turn.member, self.now + cost);
        }
    }

    fn retain(&mut self, mut stays: impl FnMut(&mut M) -> bool) {
        self.members.retain(|_, member| stays(member));
        if self.members.len() == self.order.len() {
            return;
        }
        for Reverse(turn) in std::mem::take(&mut self.order) {
            if self.members.contains_key(&turn.member) {
                self.order.push(Reverse(turn));
            } else {
                self.keep(&turn);
            }
        }
    }

    fn keep(&mut self, turn: &Turn) {
        if self.kept.len() == MAX_KEPT_TURNS {
            self.kept.clear();
        }
        self.kept.insert(turn.member, turn.finish);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Capital letters cost three times as much as small ones.
    fn cost(item: char) -> u64 {
        if item.is_uppercase() { 3 } else { 1 }
    }

    fn queue(connections: &[(&str, &str)]) -> FairQueue<char> {
        let mut queue = FairQueue::default();
        for (connection, (client, items)) in (0..).zip(connections) {
            items.chars().for_each(|item| queue.push(Origin::new(Some(client), connection), cost(item), item));
        }
        queue
    }

    fn served(mut queue: FairQueue<char>) -> String {
        std::iter::from_fn(|| queue.pop(cost(*queue.peek()?.1))).collect()
    }

    #[test]
    fn identities_take_turns_and_then_their_connections() {
        assert_eq!(served(queue(&[("one", "abc"), ("one", "mn"), ("other", "xyz")])), "axmybznc");
    }

    #[test]
    fn turns_go_by_cost() {
        assert_eq!(served(queue(&[("one", "ABC"), ("other", "uvwxyz")])), "uvAwxyBzC");
    }

    #[test]
    fn a_new_origin_passes_a_backlog_but_cannot_starve_it() {
        let mut queue = queue(&[("one", "ABCD")]);
        let light = Origin::new(Some("other"), 0);
        let mut served = String::new();
        for _ in 0..7 {
            served.extend(queue.pop(3));
            if !queue.contains(light) {
                queue.push(light, 3, 'X');
            }
        }
        assert_eq!(served, "AXBXCXD");
    }

    #[test]
    fn an_origin_that_was_not_served_keeps_its_turn_for_one_retry() {
        for client in ["one", "other"] {
            let mut queue = queue(&[("one", "abc"), (client, "x")]);
            assert_eq!([queue.pop(1), queue.discard()], [Some('a'), Some('x')]);
            let origin = Origin::new(Some(client), 1);
            queue.push(origin, 1, 'x');
            assert_eq!(queue.extract(|item| *item == 'x'), ['x']);
            "xy".chars().for_each(|item| queue.push(origin, 1, item));
            assert_eq!(served(queue), "xbyc");
        }
    }

    #[test]
    fn items_are_extracted_from_any_place() {
        let mut queue = queue(&[("one", "ae"), ("one", "bic"), ("other", "o")]);
        assert_eq!(queue.extract(|item| "aeio".contains(*item)).len(), 4);
        assert!(!queue.contains(Origin::new(Some("one"), 0)) && queue.contains(Origin::new(Some("one"), 1)));
        assert_eq!(queue.len(), 2);
        assert_eq!(served(queue), "bc");
    }
}
