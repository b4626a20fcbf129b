//! Single flipped bits in the used pages of a service's state and of the log.
//!
//! `ZRAFT_FLIPS=2000 cargo test --lib store::tests::bit_flips` runs the whole campaign.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::damage::log_path;
use super::states::{change, load};
use super::*;
use crate::machine::Key;
use crate::service::{Base, KeyRange, Order, State, read_entries};
use crate::store::disk::page_format::{self, HEADER_BYTES, Page};

const ROWS: u32 = 1_500;

fn flip_count() -> u64 {
    std::env::var("ZRAFT_FLIPS").map_or(60, |text| text.parse().expect("ZRAFT_FLIPS is a number"))
}

/// The kinds of pages. Each gets the same share of the flips, however few pages it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Header,
    /// The catalogs, redb's own tables, and the table `meta`.
    Tables,
    Branch,
    Leaf,
    /// The offsets and keys at the start of a leaf.
    Keys,
}

/// The parts of a file that are in use, as offsets and lengths.
struct UsedBytes(Vec<(Kind, Vec<(u64, usize)>)>);

impl UsedBytes {
    /// `table` is the one with the data.
    fn of(file: &[u8], table: &str) -> Self {
        // No checksum covers the header's flags and sizes, so they get extra flips.
        let mut parts = BTreeMap::from([(Kind::Header, vec![(0, HEADER_BYTES), (9, 1), (12, 20)])]);
        let catalogs = page_format::catalogs(file.first_chunk().unwrap()).unwrap();
        let mut pending: Vec<_> = catalogs.into_iter().map(|root| (root, false)).collect();
        while let Some((at, is_data)) = pending.pop() {
            let bytes = &file[at.offset as usize..][..at.size_bytes as usize];
            let page = Page::parse(bytes, at.layout).unwrap();
            let used = (1..=bytes.len()).find(|end| Page::parse(&bytes[..*end], at.layout).is_some()).unwrap();
            let tables = page.tables().unwrap();
            let children = page.children().unwrap();

            let mut add = |kind, length| parts.entry(kind).or_default().push((at.offset, length));
            match (is_data, children.is_empty()) {
                (false, _) => add(Kind::Tables, used),
                (true, false) => add(Kind::Branch, used),
                (true, true) => {
                    add(Kind::Leaf, used);
                    add(Kind::Keys, page.value(0).unwrap().as_ptr().addr() - bytes.as_ptr().addr());
                }
            }

            if tables.is_empty() {
                pending.extend(children.into_iter().map(|child| (child, is_data)));
            }
            pending.extend(tables.into_iter().map(|(name, root)| (root, name == table.as_bytes())));
        }

        assert_eq!(parts.len(), 5, "the file has all kinds of pages");
        Self(parts.into_iter().collect())
    }

    fn choose(&self, seed: u64) -> Flip {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (kind, parts) = &self.0[seed as usize % self.0.len()];
        let (offset, length) = parts.choose(&mut rng).unwrap();
        Flip { kind: *kind, byte: offset + rng.random_range(0..*length as u64), bit: rng.random_range(0..8) }
    }
}

#[derive(Clone, Copy, Debug)]
struct Flip {
    kind: Kind,
    byte: u64,
    bit: u8,
}

impl Flip {
    fn apply(self, path: &Path) {
        let file = File::options().read(true).write(true).open(path).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, self.byte).unwrap();
        file.write_all_at(&[byte[0] ^ (1 << self.bit)], self.byte).unwrap();
    }

    /// Checks that a result is right, or an error that does not come from a panic.
    fn check<T: PartialEq, E: ToString>(self, result: Result<T, E>, expected: &T) {
        match result {
            Ok(found) => assert!(found == *expected, "{self:?}: a wrong answer"),
            Err(error) => assert!(!error.to_string().contains("panicked"), "{self:?}: {}", error.to_string()),
        }
    }
}

/// Keys with a long common prefix, so that the tree has three levels.
fn key(number: u32) -> Key {
    format!("{number:0>160}").into_bytes().into()
}

fn read_snapshot(checkpoint: &Arc<Checkpoint>) -> Result<Vec<(Key, Bytes)>, StoreError> {
    let mut reader = SnapshotReader::of_checkpoint(Arc::clone(checkpoint));
    let mut chunks = Vec::new();
    while let Some(chunk) = reader.next()? {
        chunks.push(chunk);
    }
    let mut chunks = chunks.into_iter();
    let mut entries = Vec::new();
    let mut keep = |key, value| {
        entries.push((key, value));
        Ok(())
    };
    read_entries(&mut || Ok(chunks.next()), &mut keep).expect("what was read to its end can be restored");
    Ok(entries)
}

fn scan_backwards(checkpoint: &Checkpoint) -> Result<Vec<(Key, Bytes)>, String> {
    let mut range = KeyRange::default();
    let mut entries = Vec::new();
    loop {
        let page = checkpoint.range(&range, Order::Descending, 100)?;
        let Some((last, _)) = page.last() else { return Ok(entries.into_iter().rev().collect()) };
        range.end = Some(last.clone());
        entries.extend(page);
        assert!(entries.len() < 2 * ROWS as usize, "the scan does not end");
    }
}

pub(super) fn scrub(snapshots: &Snapshots) {
    let mut scrub = Scrub::begin(snapshots.clone()).unwrap();
    while scrub.step().is_some() {}
}

/// The closed file of a state, its entries, and changes to it with their result.
struct Sample {
    file: Vec<u8>,
    entries: Vec<(Key, Bytes)>,
    changes: State,
    changed: Vec<(Key, Bytes)>,
}

impl Sample {
    fn new() -> Self {
        let bench = Bench::new();
        let peer = Incarnation(1);
        let snapshots = bench.store.snapshots();
        let value = |number: u32| Bytes::from(pattern(if number % 500 == 1 { 9_000 } else { number as usize % 60 }));
        let mut state = change(State::default(), |call| (0..ROWS).for_each(|n| call.put(key(n), value(n)).unwrap()));
        let first = load(&snapshots, peer, &mut state);
        state = change(state, |call| (0..ROWS).step_by(7).for_each(|number| call.delete(&key(number)).unwrap()));
        state.freeze();
        let second =
            Arc::new(first.commit(&state, &header(snapshot_meta(1, 2)), &RequestIdChanges::default()).unwrap());
        let entries = read_snapshot(&second).unwrap();
        drop((first, second, state));
        let file = fs::read(snapshots.states.path(peer)).unwrap();

        let second = snapshots.checkpoint(peer, snapshot_meta(1, 2).position).unwrap().unwrap();
        let state = State::of_base(Arc::clone(&second) as Arc<dyn Base>).unwrap();
        let mut changes = change(state, |call| (0..ROWS).step_by(40).for_each(|n| call.put(key(n), value(9)).unwrap()));
        changes.freeze();
        let changed = read_snapshot(&Arc::new(
            second.commit(&changes, &header(snapshot_meta(1, 3)), &RequestIdChanges::default()).unwrap(),
        ))
        .unwrap();
        Self { file, entries, changes, changed }
    }

    /// Uses every kind of read, commits, and reads again.
    fn use_up(&self, checkpoint: &Arc<Checkpoint>, flip: Flip, commits_first: bool) {
        if !commits_first {
            for (key, value) in &self.entries {
                flip.check(checkpoint.get(key), &Some(value.clone()));
            }
            flip.check(scan_backwards(checkpoint), &self.entries);
            flip.check(read_snapshot(checkpoint), &self.entries);
        }
        let committed = checkpoint.commit(&self.changes, &header(snapshot_meta(1, 3)), &RequestIdChanges::default());
        flip.check(committed.and_then(|next| read_snapshot(&Arc::new(next))), &self.changed);
    }
}

#[test]
fn a_flipped_bit_in_a_state_is_an_error_and_never_an_answer() {
    let sample = Sample::new();
    let bench = Bench::new();
    let used = UsedBytes::of(&sample.file, "entries");
    let snapshots = bench.store.snapshots();
    let position = snapshot_meta(1, 2).position;

    let mut counts: BTreeMap<_, u64> = BTreeMap::new();
    for seed in 0..flip_count() {
        let flip = used.choose(seed);
        let peer = Incarnation(seed);
        let path = snapshots.states.path(peer);
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(&path, &sample.file).unwrap();

        let way = ["closed", "open", "open and committed", "scrubbed"][seed as usize % 4];
        let open = way.starts_with("open").then(|| snapshots.checkpoint(peer, position));
        flip.apply(&path);
        if way != "scrubbed" {
            match open.unwrap_or_else(|| snapshots.checkpoint(peer, position)) {
                Ok(Some(checkpoint)) => sample.use_up(&checkpoint, flip, way == "open and committed"),
                // The header names the commit before.
                Ok(None) => assert!(snapshots.lost_state(peer, position).is_some(), "{flip:?}"),
                Err(error) => {
                    flip.check(Err(error), &());
                    assert!(snapshots.lost_state(peer, position).is_some(), "{flip:?}");
                }
            }
        } else {
            scrub(&snapshots);
            // The header has padding, and a commit that is not current.
            assert!(snapshots.damage(peer).is_some() || flip.kind == Kind::Header, "{flip:?} was not found");
        }

        *counts.entry((flip.kind, way, snapshots.damage(peer).is_some())).or_default() += 1;
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
    }
    counts.iter().for_each(|((kind, way, is_found), count)| println!("{kind:?}, {way}, found {is_found}: {count}"));
}

#[test]
fn a_flipped_bit_in_the_log_is_an_error_and_never_another_entry_or_vote() {
    const LAST: u64 = 60;
    let bench = Bench::new();
    let peer = bench.create(1);
    (2..=LAST).for_each(|index| bench.write(peer, append(index, index, 700)));
    let hard_state = Some(HardState { term: Term(3), vote: Some(peer), commit: Index(1) });
    bench.write(peer, Write { hard_state, ..Write::new(WriteToken(99)) });

    let bench = bench.reopened();
    let peers = bench.peers.clone();
    let dir = bench.closed().0;
    let path = log_path(&dir);
    let options = StoreOptions { cache_bytes: 0, ..options(&dir) };
    let open = || Store::open(options.clone(), Box::new(TestSink(channel().0)));
    let file = fs::read(&path).unwrap();
    let used = UsedBytes::of(&file, "rounds");

    for seed in 0..flip_count() {
        fs::write(&path, &file).unwrap();
        let flip = used.choose(seed);
        let before = (seed % 2 == 0).then(open);
        flip.apply(&path);
        match before.unwrap_or_else(open) {
            Ok((store, found)) => {
                assert_eq!(found, peers, "{flip:?}");
                for index in 2..=LAST {
                    flip.check(store.read(peer, &log_read(index, index, 0)), &append(index, index, 700).entries);
                }
            }
            Err(error) => flip.check(Err(error), &()),
        }
    }
}
