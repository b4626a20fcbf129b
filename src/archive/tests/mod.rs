//! Archives in a directory, written as leaders would write them.

mod stores;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use super::names::Name as _;
use super::*;
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Genesis, Ruling};
use crate::raft::{Entry, Payload, Upgrade};
use crate::settings::Settings;
use crate::store::{BackupEncoder, BackupHeader, BackupPart, ReplayNotes};
use crate::types::{ClusterId, Digest, HashChain, Index, LogPosition, Term};

const CLUSTER: ClusterId = ClusterId(7);
const COMPONENT: &[u8] = b"a component";
const UPGRADE_AT: u64 = 5;

/// Entry N has the time of N seconds.
fn entry(index: u64) -> Entry {
    let upgrade = Upgrade { from: Digest::default(), to: Digest::of(COMPONENT), migration: None };
    let payload = match index {
        UPGRADE_AT => Payload::Upgrade(upgrade.into()),
        _ => Payload::Data(format!("command {index}").into()),
    };
    Entry { term: Term(1), index: Index(index), time_ms: index * 1_000, payload }
}

struct Fixture {
    dir: TempDir,
    archive: Archive,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::of(&Target::open(&Location::Directory(dir.path().to_owned())).unwrap(), CLUSTER);
        Self { dir, archive }
    }

    fn writer(&self) -> Writer {
        Writer::open(self.archive.clone(), CLUSTER, "shop".to_owned()).unwrap()
    }

    /// A writer that has begun a window at an entry.
    fn begun(&self, index: u64, is_fork: bool) -> Writer {
        let mut writer = self.writer();
        writer.begin(entry(index).position(), entry(index).time_ms, is_fork).unwrap();
        self.add_base(&mut writer);
        writer
    }

    fn add_base(&self, writer: &mut Writer) {
        let &SegmentHeader { timeline, last, time_ms, .. } = writer.header().unwrap();
        let name = BaseName { place: Place { timeline, index: last.index }, time_ms, made_ms: time_ms };
        let base = self.archive.put_base(name, 0, |sink| write_backup(last, time_ms, false, sink)).unwrap();
        assert!(writer.seal(base, Index::ZERO));
        writer.record().unwrap();
    }

    fn expire(&self, writer: &mut Writer, retention_ms: u64) {
        let now_ms = writer.header().unwrap().time_ms;
        writer.expire(&self.archive.bases().unwrap(), now_ms, retention_ms).and_then(|()| writer.record()).unwrap();
        self.archive.delete_before(writer.header().unwrap().expired_before).unwrap();
    }

    /// Each as its timeline, its first entry and its last.
    fn windows(&self) -> Vec<[u64; 3]> {
        let windows = Catalog::read(&self.archive).unwrap().windows();
        windows.iter().map(|it| [it.first().place.timeline, it.first().place.index.0, it.last.0]).collect()
    }

    fn problems(&self) -> Vec<String> {
        verify(&self.archive, None, &mut |_, _| {}).unwrap().problems.iter().map(ToString::to_string).collect()
    }

    fn files(&self) -> Vec<PathBuf> {
        let inside = |path: PathBuf| fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        let top: Vec<_> = inside(self.dir.path().join(CLUSTER.to_string())).collect();
        top.iter().cloned().flat_map(inside).chain(top.iter().filter(|path| path.is_file()).cloned()).collect()
    }
}

fn append(writer: &mut Writer, last: u64) {
    let entries = (writer.header().unwrap().last.index.0 + 1..=last).map(entry).collect();
    let batch = Batch { entries, chain: Some(HashChain(last.into())), ..Batch::default() };
    writer.append(batch, &|_| Ok(Bytes::from_static(COMPONENT))).unwrap();
}

fn write_backup(
    position: LogPosition,
    made_ms: u64,
    is_forged: bool,
    sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
) -> Result<(), String> {
    let component = Digest::of(COMPONENT);
    let header = BackupHeader {
        peer: "shop@host:1".parse().ok().filter(|_| is_forged),
        made_ms,
        members: Vec::new(),
        genesis: Genesis { cluster: CLUSTER, component, config: Bytes::new(), settings: Settings::default() },
        component,
        position,
        chain: None,
        sessions: None,
        notes: ReplayNotes::default(),
        size_hint_bytes: 0,
    };
    let entries = BackupPart::Entries((1..=position.index.0).map(entry).collect());
    let mut encoder = BackupEncoder::begin(sink);
    for part in [BackupPart::Header(header.into()), BackupPart::Component(COMPONENT.into()), entries] {
        encoder.add(&part).unwrap();
    }
    encoder.finish().map_err(|error| error.to_string())
}

#[test]
fn a_deposed_leader_can_keep_uploading() {
    let fixture = Fixture::new();
    let mut old = fixture.begun(1, false);
    append(&mut old, 3);
    let mut new = fixture.writer();
    append(&mut new, 6);
    append(&mut new, 12);
    append(&mut old, 9);
    assert_eq!((fixture.windows(), fixture.problems()), (vec![[1, 1, 12]], vec![]));
    let mut next = fixture.writer();
    assert_eq!(next.latest(), new.latest(), "the head is stale, and only a hint");
    append(&mut next, 13);
    let names = Catalog::read(&fixture.archive).unwrap().segments_after(Place { timeline: 1, index: Index(1) });
    let entries = fixture.archive.segments(names).flat_map(|(_, segment)| segment.unwrap().entries);
    assert_eq!(entries.map(|entry| entry.index.0).collect::<BTreeSet<_>>(), (2..=13).collect());
}

#[test]
fn gaps_and_timelines_are_windows_and_no_damage() {
    let fixture = Fixture::new();
    append(&mut fixture.begun(1, false), 6);
    append(&mut fixture.begun(10, false), 14);
    append(&mut fixture.begun(12, true), 13);
    assert_eq!((fixture.windows(), fixture.problems()), (vec![[1, 1, 6], [1, 10, 14], [2, 12, 13]], vec![]));
    assert_eq!(fixture.writer().latest().unwrap().last, Place { timeline: 2, index: Index(13) });
}

#[test]
fn two_histories_keep_their_timelines_until_a_segment_is_lost() {
    let fixture = Fixture::new();
    let mut former = fixture.begun(1, false);
    let mut recovered = fixture.begun(1, true);
    append(&mut recovered, 3);
    append(&mut former, 4);
    assert_eq!([&former, &recovered].map(|writer| writer.has_latest().unwrap()), [true; 2]);
    fs::remove_file(fixture.dir.path().join(CLUSTER.to_string()).join(recovered.latest().unwrap().path())).unwrap();
    assert!(!recovered.has_latest().unwrap());
}

#[test]
fn any_altered_byte_and_any_missing_object_is_named() {
    let fixture = Fixture::new();
    let mut writer = fixture.begun(1, false);
    append(&mut writer, 2);
    fixture.add_base(&mut writer);
    append(&mut writer, 6);
    fixture.add_base(&mut writer);
    fixture.expire(&mut writer, 4_000);
    append(&mut fixture.begun(4, true), 7);
    assert_eq!((fixture.windows(), fixture.problems()), (vec![[1, 2, 6], [2, 4, 7]], vec![]));
    let files = fixture.files();
    assert_eq!(files.len(), 14, "{files:#?}");
    for file in files {
        let (name, intact) = (file.file_name().unwrap().to_str().unwrap(), fs::read(&file).unwrap());
        let is_named = || fixture.problems().iter().any(|problem| problem.contains(name));
        for position in 0..intact.len() {
            let mut altered = intact.clone();
            altered[position] ^= 1 << (position % 8);
            fs::write(&file, altered).unwrap();
            assert!(is_named(), "byte {position} of {name}: {:?}", fixture.problems());
        }
        for altered in [&intact[..intact.len() - 1], &[&intact[..], b"\n"].concat(), b""] {
            fs::write(&file, altered).unwrap();
            assert!(is_named(), "{name} with {} bytes", altered.len());
        }
        fs::remove_file(&file).unwrap();
        assert!(is_named(), "{name} is missing: {:?}", fixture.problems());
        fs::write(&file, intact).unwrap();
    }
}

#[test]
fn objects_that_are_valid_by_themselves_cannot_replace_sealed_ones() {
    let fixture = Fixture::new();
    let mut writer = fixture.begun(1, false);
    let mut forger = fixture.writer();
    append(&mut writer, 4);
    let forged = Entry { payload: Payload::Noop, ..entry(2) };
    forger.append(Batch { entries: vec![forged], ..Batch::default() }, &|_| unreachable!()).unwrap();
    let base = fixture.archive.bases().unwrap()[0];
    fixture.archive.put_base(base, 0, |sink| write_backup(entry(1).position(), base.made_ms, true, sink)).unwrap();
    let problems = fixture.problems();
    assert!(
        matches!(&problems[..], [one, two] if one.contains("entries differ") && two.contains("SHA-256")),
        "{problems:?}"
    );
}

#[test]
fn a_segment_of_another_cluster_is_named() {
    let fixture = Fixture::new();
    let mut writer = fixture.begun(1, false);
    let mut stranger = Writer::open(fixture.archive.clone(), ClusterId(8), String::new()).unwrap();
    stranger.begin(entry(2).position(), 2_000, false).unwrap();
    append(&mut writer, 4);
    let (name, problems) = (stranger.latest().unwrap().path(), fixture.problems());
    assert!(matches!(&problems[..], [one] if one.contains(&name) && one.contains("belongs to")), "{problems:?}");
}

#[test]
fn a_seal_vouches_only_for_what_its_chain_names() {
    let fixture = Fixture::new();
    let mut writer = fixture.begun(1, false);
    let mut deposed = fixture.writer();
    append(&mut writer, 4);
    append(&mut deposed, 3);
    let seal = fixture.begun(8, false).latest().unwrap().seal;
    let unproven = || verify(&fixture.archive, Some(seal), &mut |_, _| {}).unwrap().sealed.unwrap().1;
    let orphan = BaseName { made_ms: 9, ..fixture.archive.bases().unwrap()[0] };
    fixture.archive.put_base(orphan, 0, |sink| write_backup(entry(1).position(), 9, false, sink)).unwrap();
    assert_eq!(unproven(), [""; 0], "the deposed leader only repeats entries, and has not sealed its base");
    append(&mut deposed, 6);
    let in_gap = deposed.latest().unwrap().path();
    fixture.add_base(&mut deposed);
    assert_eq!(
        (unproven(), fixture.problems()),
        (vec![in_gap, deposed.header().unwrap().base.unwrap().name.path()], vec![])
    );
}

#[test]
fn damage_does_not_stop_a_writer_and_stays_visible() {
    for is_deleted in [false, true] {
        let fixture = Fixture::new();
        let mut writer = fixture.begun(1, false);
        append(&mut writer, 3);
        let lost = fixture.dir.path().join(CLUSTER.to_string()).join(writer.latest().unwrap().path());
        if is_deleted { fs::remove_file(&lost) } else { fs::write(&lost, "") }.unwrap();
        assert_eq!(fixture.writer().header(), None);
        append(&mut fixture.begun(8, false), 9);
        assert_eq!(fixture.windows().last(), Some(&[1, 8, 9]));
        assert!(matches!(&fixture.problems()[..], [problem] if problem.contains(lost.to_str().unwrap())));
    }
}

#[test]
fn retention_keeps_every_moment_within_it_and_deletes_the_rest() {
    for seed in 0..12 {
        let (fixture, mut random) = (Fixture::new(), ChaCha8Rng::seed_from_u64(seed));
        let (mut writer, mut last, retention) = (fixture.begun(1, false), 1, random.random_range(3..20));
        let moments = |from: u64| -> BTreeSet<_> {
            let all =
                fixture.windows().into_iter().flat_map(|[line, first, last]| (first..=last).map(move |at| (line, at)));
            all.filter(|(_, at)| *at >= from).collect()
        };
        for _ in 0..25 {
            last += random.random_range(1..5);
            match random.random_range(0..10) {
                0 => writer = fixture.begun(last, false),
                1 => {
                    last = last.saturating_sub(6).max(1);
                    writer = fixture.begun(last, true);
                }
                step => {
                    append(&mut writer, last);
                    if step < 5 {
                        fixture.add_base(&mut writer);
                    }
                }
            }
            let within = moments(last.saturating_sub(retention));
            fixture.expire(&mut writer, retention * 1_000);
            assert_eq!((moments(last.saturating_sub(retention)), fixture.problems()), (within, vec![]), "seed {seed}");
        }
        append(&mut writer, last + 50);
        fixture.add_base(&mut writer);
        append(&mut writer, last + 100);
        fixture.expire(&mut writer, retention * 1_000);
        assert!(matches!(fixture.windows()[..], [[_, first, _]] if first == last + 50), "seed {seed}");
        assert_eq!(fixture.files().len(), 6, "the head, a base, and the segments that end at it or later");
    }
}

#[test]
fn a_missing_directory_is_not_created_and_a_failed_base_leaves_nothing() {
    let fixture = Fixture::new();
    let (writer, files) = (fixture.begun(1, false), fixture.files());
    let name = BaseName { made_ms: 9, ..writer.header().unwrap().base.unwrap().name };
    let failed = fixture.archive.put_base(name, 0, |sink| sink("a part".into()).and(Err("no more".to_owned())));
    assert!(failed.unwrap_err().reason.ends_with("no more") && fixture.files() == files);
    fs::remove_dir_all(fixture.dir.path()).unwrap();
    let error = Writer::open(fixture.archive.clone(), CLUSTER, String::new()).err().unwrap();
    assert!(error.to_string().contains("there is no directory") && !fixture.dir.path().exists(), "{error}");
}

#[test]
fn every_writer_awaits_a_snapshot_of_the_level_for_any_engine_until_a_base_has_one() {
    let fixture = Fixture::new();
    let mut writer = fixture.begun(1, false);
    let mut raise = |index, level| {
        let raise = Entry { payload: Payload::Data(Command::RaiseLevel { level }.encode()), ..entry(index) };
        writer.append(Batch { entries: vec![raise], ..Batch::default() }, &|_| unreachable!()).unwrap();
        fixture.writer().awaited_snapshot()
    };
    assert_eq!([raise(2, FeatureLevel(8)), raise(3, FeatureLevel::ANY_ENGINE)], [None, Some(Index(3))]);

    append(&mut fixture.writer(), 4);
    let mut writer = fixture.begun(9, false);
    let base = writer.header().unwrap().base.unwrap();
    let mut seal = |snapshot| {
        assert!(writer.seal(base, Index(snapshot)));
        writer.record().unwrap();
        fixture.writer().awaited_snapshot()
    };
    assert_eq!([seal(2), seal(3)], [Some(Index(3)), None], "neither a gap nor an earlier snapshot ends the wait");
}

#[test]
fn the_format_of_segments_stays_readable() {
    let place = Place { timeline: 2, index: Index(3) };
    let previous = SegmentName { last: place, sequence: 8, after: Index(1), time_ms: 3_000, seal: Digest([1; 32]) };
    let name = BaseName { place, time_ms: 3_000, made_ms: 3_001 };
    let header = SegmentHeader {
        cluster: CLUSTER,
        peer: "shop".to_owned(),
        timeline: 2,
        previous: Some(previous),
        last: entry(6).position(),
        time_ms: 6_000,
        chain: Some(HashChain(9)),
        notes: ReplayNotes::of(vec![(Index(4), Ruling::Keep)]),
        base: Some(SealedBase { name, digest: Digest([2; 32]), size_bytes: 10 }),
        log_bytes: 11,
        expired_before: place,
    };
    let segment = Segment { header, entries: (4..=6).map(entry).collect() };
    let golden = include_bytes!("version-1.golden");
    let text = format!("0002-0000000000000000006-9-3-6000-{}.segment", Digest::of(golden));
    assert_eq!(Segment::decode(&SegmentName::parse(&text).unwrap(), golden).ok(), Some(segment));
    assert_eq!(name.path(), "bases/0002-0000000000000000003-3000-3001.backup");
}

#[test]
fn a_deletion_holds_unless_the_cluster_continues() {
    let fixture = Fixture::new();
    fixture.archive.record_deletion(Term(1), 1).unwrap();
    assert!(fixture.files().is_empty(), "a cluster without an archive gets none");

    let mut writer = fixture.begun(1, false);
    fixture.archive.record_deletion(Term(1), 2_500).unwrap();
    append(&mut writer, 2);
    assert_eq!(fixture.archive.deleted_ms(), Ok(Some(2_500)), "that was a late upload");
    assert!(fixture.problems().is_empty());

    let recovered = LogPosition { term: Term(1 << 40), ..entry(3).position() };
    writer.begin(recovered, 3_000, true).unwrap();
    assert_eq!(fixture.archive.deleted_ms(), Ok(None));
    fixture.archive.record_deletion(Term(1), 4_000).unwrap();
    assert_eq!(fixture.archive.deleted_ms(), Ok(None), "only the stale side was deleted");
    fixture.archive.record_deletion(recovered.term, 5_000).unwrap();
    assert_eq!(fixture.archive.deleted_ms(), Ok(Some(5_000)));
}
