//! A linearizability checker. It searches for a way to place each operation at an instant between its call and its
//! return so that a single copy of the system gives the same answers. The algorithm is Wing and Gong's search with
//! Lowe's memoization, which visits each combination of completed operations and resulting state only once.
//!
//! An operation that never returned might have taken effect at any time after its call, or never.

mod done;
mod links;

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;

use done::{Done, DoneKey};
use links::Links;

/// Maximum number of cached states. Each takes about 100 bytes.
const MAX_STATES: usize = 5_000_000;

/// A single copy of the system under test.
pub trait Model {
    type State: Clone + Default + Eq + Hash;
    type Call: Debug;
    type Return: Debug + PartialEq;

    fn apply(state: &Self::State, call: &Self::Call) -> (Self::State, Self::Return);

    /// Returns whether `call` can still produce `answer` in this state or a later one. This prunes the search, which
    /// would otherwise try every order of the operations that never returned.
    fn can_return(_state: &Self::State, _call: &Self::Call, _answer: &Self::Return) -> bool {
        true
    }
}

/// A client's call and its answer. Operations that touch at the same instant overlap.
#[derive(Clone, Debug)]
pub struct Operation<C, R> {
    pub call: C,
    pub called: u64,
    pub returned: Option<(u64, R)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// `stuck_at` is the index of the operation that the longest partial order could not place.
    NotLinearizable {
        stuck_at: usize,
    },
    /// Inconclusive: the search has used up its budget of steps or of memory.
    Exhausted,
}

/// Searches for a linearization, taking at most `budget` steps.
pub fn check<M: Model>(operations: &[Operation<M::Call, M::Return>], budget: u64) -> Verdict {
    let mut search = Search::<M>::new(operations);
    for _ in 0..budget {
        if let Some(verdict) = search.step() {
            return verdict;
        }
        if search.tried.len() > MAX_STATES {
            break;
        }
    }
    Verdict::Exhausted
}

/// Calls sort before returns, so that operations overlap if they touch at the same instant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Call(usize),
    Return(usize),
}

/// The search keeps all calls and returns in a linked list, ordered by time, so that it can remove completed operations
/// and restore them when it backtracks. It refers to operations by their *numbers*, which are positions in `order`.
struct Search<'a, M: Model> {
    operations: &'a [Operation<M::Call, M::Return>],
    /// Indexes into `operations`, sorted by call time. Those that never returned come last: they might never be placed,
    /// and would then keep the prefix in `done` from growing.
    order: Vec<usize>,
    events: Vec<Event>,
    links: Links,
    /// The positions of each operation's call and return in `events`.
    places: Vec<(usize, Option<usize>)>,
    state: M::State,
    done: Done,
    tried: HashSet<(DoneKey, M::State)>,
    /// The completed operations in linearization order, each with the preceding state.
    trail: Vec<(usize, M::State)>,
    /// The number of operations that have returned but are not yet linearized.
    open: usize,
    at: usize,
    /// The length of the longest partial order.
    longest: usize,
    /// The index in `operations` of the one that this order could not place.
    stuck_at: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(operations: &'a [Operation<M::Call, M::Return>]) -> Self {
        let mut order: Vec<usize> = (0..operations.len()).collect();
        order.sort_by_key(|index| (operations[*index].returned.is_none(), operations[*index].called));

        let mut timed = Vec::new();
        for (number, index) in order.iter().enumerate() {
            let Operation { called, returned, .. } = &operations[*index];
            timed.push((*called, Event::Call(number)));
            if let Some((returned, _)) = returned {
                timed.push((u64::max(*returned, *called), Event::Return(number)));
            }
        }
        timed.sort_unstable();
        let events: Vec<Event> = timed.into_iter().map(|(_, event)| event).collect();

        let mut places = vec![(0, None); operations.len()];
        for (place, event) in events.iter().enumerate() {
            match *event {
                Event::Call(number) => places[number].0 = place,
                Event::Return(number) => places[number].1 = Some(place),
            }
        }

        let links = Links::new(events.len());
        Self {
            operations,
            order,
            events,
            links,
            places,
            state: M::State::default(),
            done: Done::default(),
            tried: HashSet::new(),
            trail: Vec::new(),
            open: operations.iter().filter(|operation| operation.returned.is_some()).count(),
            at: 0,
            longest: 0,
            stuck_at: 0,
        }
    }

    /// Processes the next event. Returns the verdict when the search is finished.
    fn step(&mut self) -> Option<Verdict> {
        if self.open == 0 {
            return Some(Verdict::Linearizable);
        }

        // The list still has a return, and `at` never passes one.
        match self.events[self.at] {
            Event::Call(number) => {
                if !self.try_operation(number) {
                    self.at = self.links.behind(self.at);
                }
            }
            // The operation returned before it could be placed, so an earlier choice was wrong. Backtrack.
            Event::Return(number) => {
                if self.trail.len() >= self.longest {
                    self.longest = self.trail.len();
                    self.stuck_at = self.order[number];
                }
                let Some((last, state)) = self.trail.pop() else {
                    return Some(Verdict::NotLinearizable { stuck_at: self.stuck_at });
                };
                self.undo(last, state);
            }
        }
        None
    }

    /// Places an operation next, unless its answer does not fit or the search has already tried the result.
    fn try_operation(&mut self, number: usize) -> bool {
        let operation = &self.operations[self.order[number]];
        let (after, answer) = M::apply(&self.state, &operation.call);
        if operation.returned.as_ref().is_some_and(|(_, returned)| *returned != answer) {
            return false;
        }
        if !self.is_promising(number, &after) {
            return false;
        }

        self.done.insert(number);
        if !self.tried.insert((self.done.key(), after.clone())) {
            self.done.remove(number);
            return false;
        }

        self.trail.push((number, std::mem::replace(&mut self.state, after)));
        let (call, returned) = self.places[number];
        self.links.take_out(call);
        if let Some(returned) = returned {
            self.links.take_out(returned);
            self.open -= 1;
        }
        self.at = self.links.first();
        true
    }

    /// Returns whether the operations called before the next return can still produce their answers once `done` has led
    /// to `state`.
    fn is_promising(&self, done: usize, state: &M::State) -> bool {
        let mut at = self.links.first();
        while let Some(event) = self.events.get(at) {
            match event {
                Event::Call(number) if *number != done => {
                    let Operation { call, returned, .. } = &self.operations[self.order[*number]];
                    if returned.as_ref().is_some_and(|(_, answer)| !M::can_return(state, call, answer)) {
                        return false;
                    }
                }
                Event::Return(number) if *number != done => return true,
                Event::Call(_) | Event::Return(_) => {}
            }
            at = self.links.behind(at);
        }
        true
    }

    fn undo(&mut self, number: usize, state: M::State) {
        self.state = state;
        self.done.remove(number);
        let (call, returned) = self.places[number];
        if let Some(returned) = returned {
            self.links.put_back(returned);
            self.open += 1;
        }
        self.links.put_back(call);
        self.at = self.links.behind(call);
    }
}
