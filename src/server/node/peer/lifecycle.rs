//! The states of a peer's machine, their transitions, and the requests that each state refuses.
//!
//! The machine runs on another thread, whose events can arrive after the event loop has unloaded it or stopped its peer.
//! So every state accepts every event of that thread.

use crate::server::workers::components::MissingComponent;

/// What the event loop knows about a peer's machine.
///
/// Invariants: no transition leads to `Starting` or away from `Stopped`, and `Blocked` has at least one obstacle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MachineState {
    /// The node has found the peer in its store, and builds its first machine.
    Starting,
    /// The machine is in memory, or is about to be. A new peer begins here.
    Loaded,
    /// The machine of an idle peer was dropped. The next job loads it again.
    Unloaded,
    /// The machine cannot be built for now. The peer still stores entries and votes.
    Blocked(Box<Obstacles>),
    /// The peer has failed for this reason, and takes no part in its cluster until the node restarts.
    Stopped(String),
}

/// Why a machine cannot be built. Several reasons can coincide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacles {
    pub(crate) missing_component: Option<MissingComponent>,
    /// The state is missing or damaged on this node, and the leader must send it.
    pub(crate) lost_state: Option<String>,
    pub(crate) lacks_space: Option<String>,
    pub(crate) lacks_memory: Option<String>,
}

/// What has happened to a machine.
#[derive(Clone, Debug)]
pub(crate) enum Transition {
    /// It was built from the initial state, or rebuilt.
    Started,
    /// It was built from a snapshot.
    Restored,
    /// It has got a job that needs its state.
    Used,
    /// The event loop drops it. It must be loaded.
    Unloaded,
    MissingComponent(MissingComponent),
    StateLost(String),
    LacksSpace(String),
    LacksMemory(String),
    Stopped(String),
}

/// What a request needs from a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need {
    /// A replica that takes part in its cluster.
    Replica,
    /// An answer from the machine.
    Machine,
    /// A new snapshot of the machine.
    Snapshot,
}

impl Obstacles {
    const NONE: Self = Self { missing_component: None, lost_state: None, lacks_space: None, lacks_memory: None };
}

impl MachineState {
    pub(super) fn apply(&mut self, transition: Transition) {
        match (&mut *self, transition) {
            (_, Transition::Stopped(reason)) => *self = Self::Stopped(reason),
            (Self::Stopped(_), _) => {}

            // Only a snapshot replaces a lost state.
            (Self::Blocked(obstacles), Transition::Started) if obstacles.lost_state.is_some() => {
                **obstacles = Obstacles { lost_state: obstacles.lost_state.take(), ..Obstacles::NONE };
            }
            // The event is late: the job that unloads the machine runs after it.
            (Self::Unloaded, Transition::Started | Transition::Restored) => {}
            (_, Transition::Started | Transition::Restored) => *self = Self::Loaded,

            (Self::Unloaded, Transition::Used) => *self = Self::Loaded,
            (_, Transition::Used) => {}
            (state, Transition::Unloaded) => {
                assert_eq!(*state, Self::Loaded, "only a loaded machine is unloaded");
                *state = Self::Unloaded;
            }

            (_, Transition::MissingComponent(missing)) => self.block(|it| it.missing_component = Some(missing)),
            (_, Transition::StateLost(reason)) => self.block(|it| it.lost_state = Some(reason)),
            (_, Transition::LacksSpace(reason)) => self.block(|it| it.lacks_space = Some(reason)),
            (_, Transition::LacksMemory(reason)) => self.block(|it| it.lacks_memory = Some(reason)),
        }
    }

    /// Why a request is refused at once, if it is. With any other obstacle, its replica decides, or the request waits.
    pub(crate) fn refusal(&self, need: Need) -> Option<&str> {
        match (self, need) {
            (Self::Starting | Self::Loaded | Self::Unloaded, _) | (Self::Blocked(_), Need::Replica) => None,
            (Self::Blocked(obstacles), Need::Machine) => obstacles.lacks_memory.as_deref(),
            (Self::Blocked(obstacles), Need::Snapshot) => {
                obstacles.lacks_memory.as_deref().or(obstacles.lacks_space.as_deref())
            }
            (Self::Stopped(reason), _) => Some(reason),
        }
    }

    pub(crate) fn is_starting(&self) -> bool {
        matches!(self, Self::Starting)
    }

    /// Whether the machine is in memory, or is about to be.
    pub(crate) fn is_in_memory(&self) -> bool {
        matches!(self, Self::Starting | Self::Loaded)
    }

    /// There are none unless the machine is blocked.
    pub(crate) fn obstacles(&self) -> &Obstacles {
        match self {
            Self::Blocked(obstacles) => obstacles,
            _ => &Obstacles::NONE,
        }
    }

    pub(crate) fn stop_reason(&self) -> Option<&str> {
        match self {
            Self::Stopped(reason) => Some(reason),
            _ => None,
        }
    }

    fn block(&mut self, add: impl FnOnce(&mut Obstacles)) {
        let mut obstacles = self.obstacles().clone();
        add(&mut obstacles);
        *self = Self::Blocked(Box::new(obstacles));
    }
}

#[cfg(test)]
pub(super) mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::types::Digest;

    fn component() -> Transition {
        Transition::MissingComponent(MissingComponent { component: Digest::of(b""), reason: "component".to_owned() })
    }

    fn lost() -> Transition {
        Transition::StateLost("lost".to_owned())
    }

    fn space() -> Transition {
        Transition::LacksSpace("space".to_owned())
    }

    fn memory() -> Transition {
        Transition::LacksMemory("memory".to_owned())
    }

    fn stop() -> Transition {
        Transition::Stopped("stop".to_owned())
    }

    /// Any transition that can happen in this state.
    pub(crate) fn random_transition(rng: &mut ChaCha8Rng, state: &MachineState) -> Transition {
        match rng.random_range(0..20) {
            0 => stop(),
            1..3 => component(),
            3..5 => lost(),
            5..7 => space(),
            7..9 => memory(),
            9..12 => Transition::Started,
            12..15 => Transition::Restored,
            15..19 if *state == MachineState::Loaded => Transition::Unloaded,
            _ => Transition::Used,
        }
    }

    fn after(transitions: &[Transition]) -> MachineState {
        let mut state = MachineState::Starting;
        for transition in transitions {
            state.apply(transition.clone());
        }
        state
    }

    #[test]
    fn refusals_depend_on_the_state_and_the_need() {
        let table = [
            (after(&[]), [None; 3]),
            (after(&[Transition::Started]), [None; 3]),
            (after(&[Transition::Started, Transition::Unloaded]), [None; 3]),
            (after(&[component(), lost()]), [None; 3]),
            (after(&[space()]), [None, None, Some("space")]),
            (after(&[memory(), space()]), [None, Some("memory"), Some("memory")]),
            (after(&[memory(), stop()]), [Some("stop"); 3]),
        ];
        for (state, expected) in table {
            let refusals = [Need::Replica, Need::Machine, Need::Snapshot].map(|need| state.refusal(need));
            assert_eq!(refusals, expected, "{state:?}");
        }
    }

    #[test]
    fn a_blocked_or_stopped_machine_is_neither_starting_nor_in_memory() {
        for failure in [component(), lost(), space(), memory(), stop()] {
            let state = after(&[failure, Transition::Used]);
            assert!(!state.is_starting() && !state.is_in_memory(), "{state:?}");
        }
    }

    #[test]
    fn only_a_job_loads_an_unloaded_machine() {
        let mut state = after(&[Transition::Started, Transition::Unloaded, Transition::Started, Transition::Restored]);
        assert_eq!(state, MachineState::Unloaded);
        state.apply(Transition::Used);
        assert_eq!(state, MachineState::Loaded);
    }

    #[test]
    fn the_state_agrees_with_any_history_of_events() {
        for seed in 0..500 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut state = MachineState::Starting;
            let mut history = Vec::new();
            for _ in 0..30 {
                let transition = random_transition(&mut rng, &state);
                history.push(transition.clone());
                state.apply(transition);
                check(&state, &history);
            }
        }
    }

    fn check(state: &MachineState, history: &[Transition]) {
        let last = |kind| history.iter().rposition(|it| std::mem::discriminant(it) == std::mem::discriminant(&kind));
        let has_stopped = last(stop()).is_some();
        assert_eq!(state.stop_reason().is_some(), has_stopped, "{history:?}");
        assert_eq!(state.is_starting(), history.iter().all(|it| matches!(it, Transition::Used)), "{history:?}");
        if has_stopped {
            return;
        }

        let restored = last(Transition::Restored);
        let built = restored.max(last(Transition::Started));
        let expected =
            [last(component()) > built, last(lost()) > restored, last(space()) > built, last(memory()) > built];
        let Obstacles { missing_component, lost_state, lacks_space, lacks_memory } = state.obstacles();
        let found = [missing_component.is_some(), lost_state.is_some(), lacks_space.is_some(), lacks_memory.is_some()];
        assert_eq!(found, expected, "{history:?}");
        assert_eq!(matches!(state, MachineState::Blocked(_)), expected.contains(&true), "{history:?}");
    }
}
