//! A linearizability checker. It searches for a way to place each operation at an instant between its call and its
//! return so that a single copy of the system gives the same answers. The algorithm is Wing and Gong's search with
//! Lowe's memoization, which visits each combination of completed operations and resulting state only once.
//!
//! An operation that never returned might have taken effect at any time after its call, or never.

mod links;

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;

use links::Links;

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

/// A client's call and its answer. All timestamps in a history are distinct.
#[derive(Clone, Debug)]
pub struct Operation<C, R> {
    pub call: C,
    pub called: u64,
    pub returned: Option<(u64, R)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    NotLinearizable,
    /// The search has used up its budget.
    Exhausted,
}

/// Searches for a linearization, taking at most `budget` steps.
pub fn check<M: Model>(operations: &[Operation<M::Call, M::Return>], budget: u64) -> Verdict {
    let mut search = Search::<M>::new(operations);
    for _ in 0..budget {
        if let Some(verdict) = search.step() {
            return verdict;
        }
    }
    Verdict::Exhausted
}

#[derive(Clone, Copy)]
enum Event {
    Call(usize),
    Return(usize),
}

/// The search keeps all calls and returns in a linked list, ordered by time, so that it can remove completed operations
/// and restore them when it backtracks.
struct Search<'a, M: Model> {
    operations: &'a [Operation<M::Call, M::Return>],
    events: Vec<Event>,
    links: Links,
    /// The positions of each operation's call and return in `events`.
    places: Vec<(usize, Option<usize>)>,
    state: M::State,
    done: Box<[u64]>,
    tried: HashSet<(Box<[u64]>, M::State)>,
    /// The completed operations in linearization order, each with the preceding state.
    trail: Vec<(usize, M::State)>,
    /// The number of operations that have returned but are not yet linearized.
    open: usize,
    at: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(operations: &'a [Operation<M::Call, M::Return>]) -> Self {
        let mut timed = Vec::new();
        for (number, operation) in operations.iter().enumerate() {
            timed.push((operation.called, number, true));
            timed.extend(operation.returned.as_ref().map(|(returned, _)| (*returned, number, false)));
        }
        timed.sort_unstable();
        let mut places = vec![(0, None); operations.len()];
        for (place, (_, number, is_call)) in timed.iter().enumerate() {
            match is_call {
                true => places[*number].0 = place,
                false => places[*number].1 = Some(place),
            }
        }
        let event = |(_, number, is_call)| if is_call { Event::Call(number) } else { Event::Return(number) };
        let links = Links::new(timed.len());
        Self {
            operations,
            events: timed.into_iter().map(event).collect(),
            links,
            places,
            state: M::State::default(),
            done: vec![0; operations.len().div_ceil(64)].into(),
            tried: HashSet::new(),
            trail: Vec::new(),
            open: operations.iter().filter(|operation| operation.returned.is_some()).count(),
            at: 0,
        }
    }

    /// Processes the next event.
    fn step(&mut self) -> Option<Verdict> {
        if self.open == 0 {
            return Some(Verdict::Linearizable);
        }
        match self.events.get(self.at) {
            Some(Event::Call(number)) => {
                if !self.try_operation(*number) {
                    self.at = self.links.behind(self.at);
                }
                None
            }
            // The operation returned before it could be placed, so an earlier choice was wrong. Backtrack.
            Some(Event::Return(_)) | None => match self.trail.pop() {
                Some((number, state)) => {
                    self.undo(number, state);
                    None
                }
                None => Some(Verdict::NotLinearizable),
            },
        }
    }

    fn try_operation(&mut self, number: usize) -> bool {
        let operation = &self.operations[number];
        let (after, answer) = M::apply(&self.state, &operation.call);
        if operation.returned.as_ref().is_some_and(|(_, returned)| *returned != answer) {
            return false;
        }
        if !self.is_promising(number, &after) {
            return false;
        }
        self.done[number / 64] ^= 1 << (number % 64);
        if !self.tried.insert((self.done.clone(), after.clone())) {
            self.done[number / 64] ^= 1 << (number % 64);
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
                    let Operation { call, returned, .. } = &self.operations[*number];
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
        self.done[number / 64] ^= 1 << (number % 64);
        let (call, returned) = self.places[number];
        if let Some(returned) = returned {
            self.links.put_back(returned);
            self.open += 1;
        }
        self.links.put_back(call);
        self.at = self.links.behind(call);
    }
}
