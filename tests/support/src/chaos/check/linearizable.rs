//! Checks that a register is linearizable: each operation can be placed at an instant between its call and its return
//! so that a single copy of the register gives the same answers. This is Wing and Gong's search with Lowe's cache,
//! which visits each combination of completed operations and register value only once.
//!
//! The simulator's checker (`tests/core/linearizable`) caches one bit per operation. That would take gigabytes for the
//! histories here, which have tens of thousands of operations. However, `register` ensures that every operation here
//! has returned, so the completed set is always a prefix of the history plus a few overlapping operations. The cache
//! stores only those.

#[path = "../../linearizable/links.rs"]
mod links;

use std::collections::{BTreeSet, HashSet};

use links::Links;

/// Maximum number of steps in one search. A valid history takes a few steps per operation.
pub const MAX_STEPS: u64 = 50_000_000;
/// Maximum number of cached states. Each takes about 100 bytes.
pub const MAX_STATES: usize = 5_000_000;

/// An operation on a register, with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterOp {
    /// A read that returned this value.
    Read(Option<u64>),
    Write(u64),
    /// A compare-and-set that replaced the first value with the second.
    Exchange(u64, u64),
}

/// An operation with its call and return times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    pub op: RegisterOp,
    pub called: u64,
    pub returned: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Linearizable {
    Yes,
    /// Not linearizable. `stuck_at` is the history index of the operation that the longest partial order could not
    /// place.
    No {
        stuck_at: usize,
    },
    /// Inconclusive: the search hit a limit.
    Exhausted,
}

/// Searches for a linearization, taking at most `max_steps` steps.
#[must_use]
pub fn check(history: &[Interval], max_steps: u64) -> Linearizable {
    let mut search = Search::new(history);
    for _ in 0..max_steps {
        if let Some(found) = search.step() {
            return found;
        }
        if search.tried.len() > MAX_STATES {
            break;
        }
    }
    Linearizable::Exhausted
}

/// The set of completed operations: the first `all_below` in call order, plus `others`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Done {
    all_below: usize,
    others: BTreeSet<usize>,
}

impl Done {
    fn add(&mut self, number: usize) {
        self.others.insert(number);
        while self.others.remove(&self.all_below) {
            self.all_below += 1;
        }
    }

    fn remove(&mut self, number: usize) {
        if number < self.all_below {
            self.others.extend(number + 1..self.all_below);
            self.all_below = number;
        } else {
            self.others.remove(&number);
        }
    }

    fn key(&self) -> (usize, Box<[usize]>) {
        (self.all_below, self.others.iter().copied().collect())
    }
}

#[derive(Clone, Copy)]
enum Event {
    Call(usize),
    Return(usize),
}

/// A search state: the completed operations and the register's value.
type Tried = ((usize, Box<[usize]>), Option<u64>);

/// The search keeps all calls and returns in a linked list, ordered by time. It unlinks operations as it completes them
/// and relinks them when it backtracks.
struct Search<'a> {
    history: &'a [Interval],
    /// Indexes into `history`, sorted by call time.
    order: Vec<usize>,
    events: Vec<Event>,
    links: Links,
    /// The positions of each operation's call and return in `events`.
    places: Vec<(usize, usize)>,
    value: Option<u64>,
    done: Done,
    tried: HashSet<Tried>,
    /// The completed operations in linearization order, each with the register's previous value.
    trail: Vec<(usize, Option<u64>)>,
    at: usize,
    /// The length of the longest partial order, and the operation that it could not place.
    furthest: (usize, usize),
}

impl<'a> Search<'a> {
    fn new(history: &'a [Interval]) -> Self {
        let mut order: Vec<usize> = (0..history.len()).collect();
        order.sort_by_key(|place| history[*place].called);
        // Operations that touch at the same instant overlap, so calls sort before returns.
        let mut timed: Vec<_> = order
            .iter()
            .enumerate()
            .flat_map(|(number, place)| {
                let Interval { called, returned, .. } = history[*place];
                [(called, false, number), (returned.max(called), true, number)]
            })
            .collect();
        timed.sort_unstable();
        let mut places = vec![(0, 0); order.len()];
        for (place, (_, is_return, number)) in timed.iter().enumerate() {
            match is_return {
                false => places[*number].0 = place,
                true => places[*number].1 = place,
            }
        }
        let links = Links::new(timed.len());
        let event = |(_, is_return, number)| if is_return { Event::Return(number) } else { Event::Call(number) };
        Self {
            history,
            order,
            events: timed.into_iter().map(event).collect(),
            links,
            places,
            value: None,
            done: Done::default(),
            tried: HashSet::new(),
            trail: Vec::new(),
            at: 0,
            furthest: (0, 0),
        }
    }

    /// Processes one event. Returns the result when the search is finished.
    fn step(&mut self) -> Option<Linearizable> {
        if self.trail.len() == self.order.len() {
            return Some(Linearizable::Yes);
        }
        match self.events[self.at] {
            Event::Call(number) => {
                if !self.try_operation(number) {
                    self.at = self.links.behind(self.at);
                }
                None
            }
            // The operation returned before it could be placed, so an earlier choice was wrong. Backtrack.
            Event::Return(number) => {
                if self.trail.len() >= self.furthest.0 {
                    self.furthest = (self.trail.len(), self.order[number]);
                }
                match self.trail.pop() {
                    Some((number, value)) => {
                        self.undo(number, value);
                        None
                    }
                    None => Some(Linearizable::No { stuck_at: self.furthest.1 }),
                }
            }
        }
    }

    fn try_operation(&mut self, number: usize) -> bool {
        let after = match self.history[self.order[number]].op {
            RegisterOp::Read(found) if found == self.value => found,
            RegisterOp::Write(value) => Some(value),
            RegisterOp::Exchange(expected, value) if self.value == Some(expected) => Some(value),
            RegisterOp::Read(_) | RegisterOp::Exchange(..) => return false,
        };
        self.done.add(number);
        if !self.tried.insert((self.done.key(), after)) {
            self.done.remove(number);
            return false;
        }
        self.trail.push((number, std::mem::replace(&mut self.value, after)));
        let (call, returned) = self.places[number];
        self.links.take_out(call);
        self.links.take_out(returned);
        self.at = self.links.first();
        true
    }

    fn undo(&mut self, number: usize, value: Option<u64>) {
        self.value = value;
        self.done.remove(number);
        let (call, returned) = self.places[number];
        self.links.put_back(returned);
        self.links.put_back(call);
        self.at = self.links.behind(call);
    }
}
