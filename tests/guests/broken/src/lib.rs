//! A backend that violates exactly one rule of the contract, named by its config, to test that zraft detects the
//! violation. It has no imports, so that it receives commands in batches. It uses the raw bindings, because the SDK
//! makes most rules impossible to violate.
//!
//! The state is the list of all commands, and the reply to a command is its position in that list. Every tenth command
//! is a "bad" one, which triggers some of the violations in [`Breach`].
//!
//! The bindings exist for WebAssembly only.
#![cfg(target_arch = "wasm32")]

use std::cell::RefCell;

use zraft_backend::bindings::machine as bindings;
use zraft_backend::bindings::machine::exports::zraft::backend::machine;

/// The rule to violate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Breach {
    /// The backend behaves correctly.
    None,
    /// The reply includes the number of calls so far.
    Batches,
    /// A query is added to the state.
    Queries,
    /// Queries are counted, and only replies to commands show the count.
    CountedQueries,
    /// The answer to a query is the number of queries so far.
    Moods,
    /// A restored state lacks the last command.
    Forgets,
    /// A snapshot ends with its chunk count.
    Cuts,
    /// A snapshot includes how often the state was restored.
    Restores,
    /// Every snapshot is refused.
    Refuses,
    /// A bad command traps after it has changed the state.
    Traps,
    /// A bad command has no outcome.
    Short,
    /// A bad command loops forever.
    Loops,
    /// A bad command allocates memory without bound.
    Hungry,
    /// A bad command creates resource handles without bound.
    Leaks,
    /// The reply to a bad command is 128 MiB long.
    Floods,
    /// The reply contains the bits of NaNs.
    Nans,
    /// `init` loops forever, traps, or allocates memory without bound.
    InitLoops,
    InitTraps,
    InitHungry,
    /// Every query loops forever.
    QueryLoops,
    /// Every query traps.
    QueryTraps,
    /// `expire-session` traps.
    EndTraps,
    /// Taking a snapshot loops forever, yields chunks forever, traps, or yields nothing.
    SnapshotLoops,
    SnapshotEndless,
    SnapshotTraps,
    SnapshotEmpty,
    /// The version is empty.
    Nameless,
}

const BREACHES: &[(&str, Breach)] = &[
    ("", Breach::None),
    ("batches", Breach::Batches),
    ("queries", Breach::Queries),
    ("counted-queries", Breach::CountedQueries),
    ("moods", Breach::Moods),
    ("forgets", Breach::Forgets),
    ("cuts", Breach::Cuts),
    ("restores", Breach::Restores),
    ("refuses", Breach::Refuses),
    ("traps", Breach::Traps),
    ("short", Breach::Short),
    ("loops", Breach::Loops),
    ("hungry", Breach::Hungry),
    ("leaks", Breach::Leaks),
    ("floods", Breach::Floods),
    ("nans", Breach::Nans),
    ("init-loops", Breach::InitLoops),
    ("init-traps", Breach::InitTraps),
    ("init-hungry", Breach::InitHungry),
    ("query-loops", Breach::QueryLoops),
    ("query-traps", Breach::QueryTraps),
    ("end-traps", Breach::EndTraps),
    ("snapshot-loops", Breach::SnapshotLoops),
    ("snapshot-endless", Breach::SnapshotEndless),
    ("snapshot-traps", Breach::SnapshotTraps),
    ("snapshot-empty", Breach::SnapshotEmpty),
    ("nameless", Breach::Nameless),
];

/// Every `BAD`th command is bad.
const BAD: usize = 10;

/// The commands that were applied, and counters that a backend must not depend on.
struct State {
    breach: Breach,
    commands: Vec<Vec<u8>>,
    calls: usize,
    queries: usize,
    restores: u8,
}

thread_local! {
    static STATE: RefCell<State> = const {
        RefCell::new(State { breach: Breach::None, commands: Vec::new(), calls: 0, queries: 0, restores: 0 })
    };
}

fn with<R>(call: impl FnOnce(&mut State) -> R) -> R {
    STATE.with_borrow_mut(call)
}

fn breach_named(config: &[u8]) -> Result<Breach, String> {
    let found = BREACHES.iter().find(|(name, _)| name.as_bytes() == config);
    found.map(|(_, breach)| *breach).ok_or_else(|| format!("no breach is called '{}'", String::from_utf8_lossy(config)))
}

struct Broken;

impl machine::Guest for Broken {
    type SnapshotReader = Reader;
    type SnapshotWriter = Writer;

    fn version() -> String {
        if with(|state| state.breach) == Breach::Nameless { String::new() } else { "broken 1".to_owned() }
    }

    fn init(config: Vec<u8>) -> Result<(), String> {
        let breach = breach_named(&config)?;
        with(|state| state.breach = breach);
        match breach {
            Breach::InitLoops => never_end(),
            Breach::InitTraps => panic!("told to"),
            Breach::InitHungry => take_memory(),
            _ => Ok(()),
        }
    }

    fn apply(commands: Vec<machine::Command>) -> Vec<machine::Outcome> {
        with(|state| {
            state.calls += 1;
            commands.into_iter().filter_map(|command| state.apply(command.data)).collect()
        })
    }

    fn query(request: Vec<u8>) -> machine::Answer {
        with(|state| {
            state.queries += 1;
            match state.breach {
                Breach::QueryLoops => never_end(),
                Breach::QueryTraps => panic!("told to"),
                Breach::Queries => state.commands.push(request),
                _ => {}
            }
            let seen = if state.breach == Breach::Moods { state.queries } else { state.commands.len() };
            machine::Answer { reply: Ok(seen.to_string().into_bytes()), watched: vec![b"all".to_vec()] }
        })
    }

    fn expire_session(_index: u64, _time_ms: u64, session: u64) -> Vec<Vec<u8>> {
        with(|state| {
            assert!(state.breach != Breach::EndTraps, "told to");
            state.commands.push(session.to_le_bytes().to_vec());
            vec![b"all".to_vec()]
        })
    }

    fn snapshot() -> machine::SnapshotReader {
        with(|state| assert!(state.breach != Breach::SnapshotTraps, "told to"));
        machine::SnapshotReader::new(Reader::default())
    }

    fn restore(origin: machine::Origin) -> Result<machine::SnapshotWriter, String> {
        let breach = breach_named(&origin.config)?;
        with(|state| state.breach = breach);
        if breach == Breach::Refuses {
            return Err("no snapshot is good enough".to_owned());
        }
        Ok(machine::SnapshotWriter::new(Writer::default()))
    }
}

impl State {
    fn apply(&mut self, command: Vec<u8>) -> Option<machine::Outcome> {
        self.commands.push(command);
        let place = self.commands.len();
        let is_bad = place.is_multiple_of(BAD);
        let reply = match self.breach {
            Breach::Batches => format!("{place} in call {}", self.calls).into_bytes(),
            Breach::CountedQueries => format!("{place} after {} queries", self.queries).into_bytes(),
            Breach::Nans => nans(),
            Breach::Traps if is_bad => panic!("told to"),
            Breach::Short if is_bad => return None,
            Breach::Loops if is_bad => never_end(),
            Breach::Hungry if is_bad => take_memory(),
            Breach::Leaks if is_bad => leak(),
            Breach::Floods if is_bad => vec![1; 128 << 20],
            _ => place.to_string().into_bytes(),
        };
        Some(machine::Outcome { reply: Ok(reply), changed: vec![b"all".to_vec()] })
    }

    /// Encodes the number of restores (one byte), the number of calls, and then each command prefixed with its length.
    /// Each counter is 0 unless the selected breach exposes it.
    fn encode(&self) -> Vec<u8> {
        let restores = if self.breach == Breach::Restores { self.restores } else { 0 };
        let calls = if self.breach == Breach::Batches { self.calls } else { 0 };
        let mut bytes = vec![restores];
        bytes.extend(calls.to_le_bytes());
        for command in &self.commands {
            bytes.extend((command.len() as u32).to_le_bytes());
            bytes.extend(command);
        }
        bytes
    }

    fn decode(&mut self, bytes: &[u8]) -> Result<(), String> {
        let (restores, rest) = bytes.split_first().ok_or("an empty snapshot")?;
        let (calls, mut rest) = rest.split_first_chunk().ok_or("a snapshot that is cut short")?;
        (self.restores, self.calls) = (restores + 1, usize::from_le_bytes(*calls));
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            let (command, after) =
                after.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or("a command is cut short")?;
            self.commands.push(command.to_vec());
            rest = after;
        }
        if self.breach == Breach::Forgets {
            self.commands.pop();
        }
        Ok(())
    }
}

#[derive(Default)]
struct Reader(RefCell<Reading>);

#[derive(Default)]
struct Reading {
    rest: Option<Vec<u8>>,
    chunks: u8,
}

impl machine::GuestSnapshotReader for Reader {
    fn next(&self, max_bytes: u32) -> Option<Vec<u8>> {
        let breach = with(|state| state.breach);
        match breach {
            Breach::SnapshotLoops => never_end(),
            Breach::SnapshotEndless => return Some(vec![7; max_bytes as usize]),
            Breach::SnapshotEmpty => return None,
            _ => {}
        }
        let mut reading = self.0.borrow_mut();
        let mut chunk = match reading.rest.take() {
            Some(rest) => rest,
            None => with(|state| state.encode()),
        };
        reading.rest = Some(chunk.split_off(chunk.len().min(max_bytes as usize)));
        if chunk.is_empty() && breach == Breach::Cuts && reading.chunks > 0 {
            // On restore, this byte is read as an incomplete length and ignored.
            chunk.push(std::mem::take(&mut reading.chunks));
            return Some(chunk);
        }
        reading.chunks = reading.chunks.wrapping_add(1).max(1);
        (!chunk.is_empty()).then_some(chunk)
    }
}

#[derive(Default)]
struct Writer(RefCell<Vec<u8>>);

impl machine::GuestSnapshotWriter for Writer {
    fn write(&self, chunk: Vec<u8>) -> Result<(), String> {
        self.0.borrow_mut().extend(chunk);
        Ok(())
    }

    fn finish(writer: machine::SnapshotWriter) -> Result<(), String> {
        let bytes = writer.into_inner::<Writer>().0.into_inner();
        with(|state| state.decode(&bytes))
    }
}

fn never_end() -> ! {
    loop {
        std::hint::black_box(());
    }
}

fn take_memory() -> ! {
    let mut hoard = Vec::new();
    loop {
        hoard.push(vec![1u8; 1 << 20]);
        std::hint::black_box(&hoard);
    }
}

fn leak() -> ! {
    loop {
        std::mem::forget(machine::SnapshotReader::new(Reader::default()));
    }
}

/// Returns the bit patterns of NaNs from several operations. They differ between CPUs unless the engine canonicalizes
/// them.
fn nans() -> Vec<u8> {
    let hide = std::hint::black_box::<f64>;
    let (zero, infinity, signalling) = (hide(0.0), hide(f64::INFINITY), hide(f64::from_bits(0xfff0_0000_dead_beef)));
    let results = [
        zero / hide(0.0),
        infinity - hide(f64::INFINITY),
        infinity * zero,
        signalling + 1.0,
        hide(-1.0).sqrt(),
        f64::from(signalling as f32),
    ];
    results.into_iter().flat_map(|result| hide(result).to_bits().to_le_bytes()).collect()
}

bindings::export_backend!(Broken with_types_in bindings);
