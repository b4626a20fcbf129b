//! An in-process backend that appends numbers to keys. Some numbers are owned by a session and are removed when it
//! ends. Some numbers are refused, and some crash the backend. Numbers, ends of sessions and the start of a new
//! instance need [fuel](super::fuel). Some versions emit the numbers that they append. Each instance also has
//! [memory](super::memories) that its own snapshots omit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use zraft::access::Callers;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendImage, BackendOutcome, BackendReply, Budget,
    ChunkReader, ChunkSink, Event, Factory, Fault, GuestFault, Key, MemoryUse, Moment, Origin, StartError, StateHash,
    StateReader, Stream,
};
use zraft::service::ServiceFactory;
use zraft::settings::Budgets;
use zraft::types::Digest;

use super::fuel::{BUDGETS, Cost, Price};
use super::memories::Hidden;
use super::outside::streams_of;
use super::seats::{self, Seats};

/// Every command has a unique number. Multiples of this one are refused.
const REFUSED: u64 = 5;
/// An instance cannot be copied while its wear is a multiple of this.
const NO_IMAGE_EVERY: u64 = 7;
/// The number of items in a snapshot chunk.
const CHUNK: usize = 5;
/// The number of keys of each kind.
const KEYS: u8 = 4;
/// All keys. The first half holds unowned numbers, and the second half holds numbers that sessions own.
pub const ALL_KEYS: [u8; 2 * KEYS as usize] = [0, 1, 2, 3, 4, 5, 6, 7];
/// The size of an answer's header, which holds the index and time of the state.
pub const QUERY_HEAD_BYTES: usize = 16;
/// A query for all numbers that sessions own.
pub const OWNERS: [u8; 1] = [255];

/// A quota that is large enough for the simulated service.
const MAX_STATE_BYTES: u64 = 1 << 30;

/// No client writes this number or a larger one.
const PHANTOM: u64 = 1 << 40;

/// The message with which a diverged backend crashes.
pub const BROKEN: &str = "the backend is broken";

/// The number of recent numbers in an answer.
pub const RECENT: usize = 64;

/// The state of a key. Equal states have equal histories, except for the order of owned numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyState {
    count: u64,
    digest: u64,
    /// The most recent unowned numbers.
    recent: [u64; RECENT],
}

#[derive(Clone, Default)]
pub struct Numbers {
    factory: Factories,
    /// The version determines which numbers crash the backend. Every reply ends with it.
    version: u64,
    level: FeatureLevel,
    budgets: Budgets,
    budget: Budget,
    /// Increases with every call. It differs between instances, so the cost of a number does too.
    wear: u64,
    /// Whether the backend has diverged in a way that makes the next command crash it.
    is_broken: bool,
    hidden: Hidden,
    items: Vec<Item>,
    keys: [KeyState; ALL_KEYS.len()],
    streams: Vec<Stream>,
    /// The events of the current batch, with their entries.
    emitted: Vec<(u64, Event)>,
}

#[derive(Clone, Copy)]
struct Item {
    number: u64,
    /// The session that owns it, or zero.
    owner: u64,
}

/// Creates the backends of one node, and can make one of them diverge.
#[derive(Clone, Default)]
pub struct Factories {
    /// Whether the next command also adds a number that no client has written.
    pub will_diverge: Arc<AtomicBool>,
    /// Whether the next command flips a bit that no reply shows.
    pub will_flip: Arc<AtomicBool>,
    /// Whether the backends are services ([`Seats`]).
    runs_services: bool,
    /// The price of the node's engine.
    pub price: Price,
    /// Counts the calls of services and the starts of backends.
    calls: Arc<AtomicU64>,
}

/// How a version responds to the state of the previous version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOver {
    Taken,
    Refused,
    Died,
}

/// Returns the digest that represents a version.
pub fn component(version: u64) -> Digest {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&version.to_le_bytes());
    Digest(bytes)
}

/// Returns the version that a digest represents.
pub fn version_of(component: Digest) -> u64 {
    number(&component.0[..8])
}

pub fn hand_over(version: u64) -> HandOver {
    match version % 4 {
        1 => HandOver::Died,
        2 => HandOver::Refused,
        _ => HandOver::Taken,
    }
}

impl Factories {
    pub fn new(runs_services: bool, price: Price) -> Self {
        Self { runs_services, price, ..Self::default() }
    }

    /// Returns a factory for one version on this node. Its backends start for free, since no verdict covers that.
    pub fn of(&self, component: Digest) -> Factory {
        self.factory(component, None)
    }

    /// Returns a factory for the instance that an entry starts within these budgets.
    pub fn for_entry(&self, component: Digest, budgets: Budgets) -> Factory {
        self.factory(component, Some(budgets))
    }

    fn factory(&self, component: Digest, budgets: Option<Budgets>) -> Factory {
        let (factory, version) = (self.clone(), version_of(component));
        if self.runs_services {
            Factory::Service(ServiceFactory::new(Arc::new(Seats::new(version, factory)), MAX_STATE_BYTES))
        } else {
            Factory::Backend(Arc::new(VersionFactory { factory, version, budgets }))
        }
    }

    /// Returns whether the current service call should diverge.
    pub fn diverges(&self) -> bool {
        self.will_diverge.swap(false, Ordering::Relaxed)
    }

    /// Returns a value that increases with every use, and therefore differs between nodes.
    pub fn wear(&self) -> u64 {
        self.calls.fetch_add(1, Ordering::Relaxed)
    }
}

/// Creates backends of one version.
struct VersionFactory {
    factory: Factories,
    version: u64,
    /// Set if an entry starts them.
    budgets: Option<Budgets>,
}

impl VersionFactory {
    fn charge(&self, cost: Cost) -> Result<(), Fault> {
        let Some(budgets) = self.budgets else { return Ok(()) };
        cost.charge(self.factory.price, self.factory.wear(), budgets.chunk_fuel).map(drop)
    }
}

pub fn command(number: u64) -> Bytes {
    bytes(&[number])
}

/// Returns the number that a command represents, for either kind of component.
pub fn number_of(command: &Bytes) -> u64 {
    if command.len() == 8 { number(command) } else { seats::number_of(command) }
}

pub fn number(command: &[u8]) -> u64 {
    u64::from_le_bytes(command.try_into().expect("a command is a number"))
}

/// Returns the key that a number is appended to.
pub fn key_of(number: u64, is_owned: bool) -> u8 {
    u8::try_from(number % u64::from(KEYS)).expect("few keys") + if is_owned { KEYS } else { 0 }
}

/// Returns whether the query for these keys watches none of them.
pub fn is_keyless(keys: &[u8]) -> bool {
    keys.iter().sum::<u8>().is_multiple_of(4)
}

pub fn is_refused(number: u64) -> bool {
    number.is_multiple_of(REFUSED)
}

/// Returns the events that a version emits when it appends a number. Some numbers have two, in an order that matters.
pub fn events_of(version: u64, number: u64) -> Vec<Event> {
    let data = [Some(bytes(&[number])), number.is_multiple_of(3).then(|| bytes(&[number, version]))];
    let Some(stream) = streams_of(false, version).first() else { return Vec::new() };
    data.into_iter().flatten().map(|data| Event { stream: (*stream).into(), data }).collect()
}

/// Adds a word to a digest.
pub fn mix(digest: u64, word: u64) -> u64 {
    (digest ^ word).wrapping_mul(0x0100_0000_01b3).rotate_left(5)
}

pub fn words(bytes: &[u8]) -> Vec<u64> {
    bytes.chunks(8).map(number).collect()
}

fn bytes(words: &[u64]) -> Bytes {
    let mut bytes = Vec::with_capacity(8 * words.len());
    words.iter().for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
    bytes.into()
}

impl Default for KeyState {
    fn default() -> Self {
        Self { count: 0, digest: 0, recent: [0; RECENT] }
    }
}

impl KeyState {
    pub const WORDS: usize = 2 + RECENT;

    pub fn of(words: &[u64]) -> Self {
        let recent = words[2..Self::WORDS].try_into().expect("as many words");
        Self { count: words[0], digest: words[1], recent }
    }

    fn write(&self, words: &mut Vec<u64>) {
        words.extend_from_slice(&[self.count, self.digest]);
        words.extend_from_slice(&self.recent);
    }

    /// Appends a number.
    #[must_use]
    pub fn push(mut self, number: u64) -> Self {
        self.recent.rotate_left(1);
        self.recent[RECENT - 1] = number;
        Self { count: self.count + 1, digest: mix(self.digest, number), recent: self.recent }
    }

    /// Returns how many appends lead from this state to `later`, or `None` if the states show that none can.
    pub fn missing(self, later: Self) -> Option<u64> {
        let missing = later.count.checked_sub(self.count)?;
        let place = usize::try_from(missing).map_or(RECENT, |missing| missing.min(RECENT));
        (self.recent[place..] == later.recent[..RECENT - place]).then_some(missing)
    }

    fn own(&mut self, item: Item) {
        self.count += 1;
        self.digest = self.digest.wrapping_add(item.digest());
    }

    fn disown(&mut self, item: Item) {
        self.count -= 1;
        self.digest = self.digest.wrapping_sub(item.digest());
    }
}

impl Item {
    fn digest(self) -> u64 {
        KeyState::default().push(self.owner).push(self.number).digest
    }

    fn key(self) -> u8 {
        key_of(self.number, self.owner != 0)
    }
}

fn name_of(version: u64) -> String {
    format!("numbers {version}")
}

impl Numbers {
    fn new(VersionFactory { factory, version, budgets }: &VersionFactory, wear: u64) -> Self {
        let stream = |name: &&str| Stream {
            name: (*name).into(),
            readers: Callers::Users,
            is_table: false,
            format: Bytes::new(),
        };
        let streams = streams_of(false, *version).iter().map(stream).collect();
        let hidden = Hidden::new(wear, budgets.is_some());
        let budgets = budgets.unwrap_or(BUDGETS);
        Self { factory: factory.clone(), version: *version, budgets, wear, hidden, streams, ..Self::default() }
    }

    fn charge(&self, cost: Cost) -> Result<(), Fault> {
        if self.is_broken {
            return Err(Fault::Guest { kind: GuestFault::Trap, message: BROKEN.to_owned() });
        }
        cost.charge(self.factory.price.at(self.level), self.wear, self.budget.scale(self.budgets.apply_fuel)).map(drop)
    }

    fn push(&mut self, item: Item) -> BackendReply {
        if is_refused(item.number) {
            return Err(format!("{} is refused after {}", item.number, self.items.len()));
        }
        self.add(item);
        let mut words = Vec::with_capacity(KeyState::WORDS + 2);
        self.keys[usize::from(item.key())].write(&mut words);
        words.extend([self.hidden.shown(), self.version]);
        Ok(bytes(&words))
    }

    fn add(&mut self, item: Item) {
        self.items.push(item);
        let state = &mut self.keys[usize::from(item.key())];
        match item.owner {
            0 => *state = state.push(item.number),
            _ => state.own(item),
        }
    }

    /// Returns all that an image holds: the hidden words, and the items.
    fn memory_words(&self) -> Vec<u64> {
        let items = self.items.iter().flat_map(|item| [item.number, item.owner]);
        self.hidden.words().into_iter().chain(items).collect()
    }
}

impl BackendFactory for VersionFactory {
    fn init(&self, _at: Moment, _config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        self.charge(Cost::INIT)?;
        Ok(Box::new(Numbers::new(self, 0)))
    }

    fn restore(
        &self,
        at: Moment,
        origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError> {
        let version = &self.version;
        if let Some(migration) = &origin.migration {
            assert_eq!(number(migration), *version, "the migration data of another version");
            self.charge(Cost::of_upgrade(false, *version, at.index))?;
            match hand_over(*version) {
                HandOver::Taken => {}
                HandOver::Refused => return Err(StartError::Refused(format!("{version} refuses every state"))),
                HandOver::Died => {
                    let message = format!("{version} dies of every state");
                    return Err(StartError::Fault(Fault::Guest { kind: GuestFault::Trap, message }));
                }
            }
        } else {
            assert_eq!(origin.version, name_of(*version), "a snapshot is opened by the version that wrote it");
            self.charge(Cost::of_hand_over(at.index))?;
        }
        let mut numbers = Numbers::new(self, at.index);
        while let Some(chunk) = chunks().map_err(StartError::Source)? {
            for item in words(&chunk).chunks(2) {
                numbers.push(Item { number: item[0], owner: item[1] }).map_err(StartError::Refused)?;
            }
        }
        Ok(Box::new(numbers))
    }

    fn load_image(&self, reader: &mut ChunkReader<'_>) -> Result<Box<dyn Backend>, StartError> {
        let image = words(&reader.next_chunk().map_err(StartError::Source)?.expect("an image is one chunk"));
        let (hidden, items) = image.split_first_chunk().expect("it begins with the hidden words");

        let mut numbers = Numbers { hidden: Hidden::of(*hidden), ..Numbers::new(self, items.len() as u64) };
        items.chunks(2).for_each(|item| numbers.add(Item { number: item[0], owner: item[1] }));
        Ok(Box::new(numbers))
    }
}

impl BackendImage for Numbers {
    fn load(&self) -> Result<Box<dyn Backend>, Fault> {
        Ok(Box::new(self.clone()))
    }

    fn write(&self, sink: ChunkSink<'_>) -> Result<(), String> {
        sink(bytes(&self.memory_words()))
    }
}

impl Backend for Numbers {
    fn image(&mut self, _outdated: Option<Box<dyn BackendImage>>) -> Option<Box<dyn BackendImage>> {
        if self.wear.is_multiple_of(NO_IMAGE_EVERY) { None } else { Some(Box::new(self.clone())) }
    }

    fn state_hash(&mut self) -> Option<StateHash> {
        Some(StateHash(self.memory_words().into_iter().fold(0, mix).into()))
    }

    fn write_image(&mut self, sink: ChunkSink<'_>) -> Result<(), String> {
        BackendImage::write(self, sink)
    }

    fn version(&mut self) -> Result<String, Fault> {
        Ok(name_of(self.version))
    }

    fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
    }

    fn set_budgets(&mut self, budgets: Budgets) {
        self.budgets = budgets;
    }

    fn set_level(&mut self, level: FeatureLevel) {
        self.level = level;
        self.hidden.set_level(level);
    }

    /// Only a backend with linear memory moves to a new instance when its budgets change.
    fn memory(&self) -> Option<MemoryUse> {
        Some(MemoryUse { used_bytes: 0, budget_bytes: self.budgets.memory_bytes })
    }

    fn streams(&self) -> &[Stream] {
        &self.streams
    }

    fn take_events(&mut self, index: u64) -> Vec<Event> {
        self.emitted.extract_if(.., |(of, _)| *of == index).map(|(_, event)| event).collect()
    }

    /// The reply is the new state of the number's key.
    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        self.wear += 1;
        let outcome = |command: &BackendCommand| {
            let item = Item { number: number(&command.data), owner: command.session.unwrap_or_default() };
            if !is_refused(item.number) {
                self.charge(Cost::of_call(item.number, self.version))?;
            }
            if item.owner == 0 && !is_refused(item.number) && self.factory.will_diverge.swap(false, Ordering::Relaxed) {
                self.add(Item { number: PHANTOM + u64::from(item.key()), owner: 0 });
                self.is_broken = item.number.is_multiple_of(2);
            }
            if self.factory.will_flip.swap(false, Ordering::Relaxed) {
                self.hidden.flip_bit();
            }
            self.hidden.disturb(item.number);
            let reply = self.push(item);
            if reply.is_ok() {
                let events = events_of(self.version, item.number);
                self.emitted.extend(events.into_iter().map(|event| (command.at.index, event)));
            }
            let changed = if reply.is_ok() { vec![Key::copy_from_slice(&[item.key()])] } else { vec![] };
            Ok(BackendOutcome { reply, changed })
        };
        commands.iter().map(outcome).collect()
    }

    /// The reply holds the index and time of the state, followed by the states of the requested keys, which are also
    /// watched.
    fn query(&mut self, at: Moment, request: &[u8]) -> Result<BackendAnswer, Fault> {
        self.wear += 1;
        if request == OWNERS {
            let owned = self.items.iter().filter(|item| item.owner != 0);
            let reply = bytes(&owned.flat_map(|item| [item.owner, item.number]).collect::<Vec<_>>());
            return Ok(BackendAnswer { reply: Ok(reply), watched: vec![] });
        }
        let mut words = vec![at.index, at.time_ms];
        request.iter().for_each(|key| self.keys[usize::from(*key)].write(&mut words));
        let reply = bytes(&words);
        let watched =
            request.iter().filter(|_| !is_keyless(request)).map(|key| Key::copy_from_slice(&[*key])).collect();
        Ok(BackendAnswer { reply: Ok(reply), watched })
    }

    fn expire_session(&mut self, _at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        self.charge(Cost::of_end(session, self.version))?;
        let mut changed = BTreeSet::new();
        for item in self.items.extract_if(.., |item| item.owner == session) {
            self.keys[usize::from(item.key())].disown(item);
            changed.insert(item.key());
        }
        Ok(changed.into_iter().map(|key| Key::copy_from_slice(&[key])).collect())
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        self.hidden.disturb(0);
        let chunk =
            |items: &[Item]| bytes(&items.iter().flat_map(|item| [item.number, item.owner]).collect::<Vec<_>>());
        Ok(Box::new(self.items.chunks(CHUNK).map(chunk)))
    }
}
