use super::*;
use api::prefix_end;
use zraft_backend::testing::Cluster;

fn key(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn put(kv: &mut Kv, index: u64, session: Option<u64>, name: &str, value: &str) -> Vec<Vec<u8>> {
    let mut at = Apply::at(index, 0).ephemeral(session);
    let command = KvCommand::Put { key: key(name), value: key(value) };
    assert_eq!(kv.apply(command, &mut at), Ok(KvReply::Written { index }));
    at.into_changed()
}

fn apply(kv: &mut Kv, index: u64, command: KvCommand) -> KvReply {
    kv.apply(command, &mut Apply::at(index, 0)).unwrap()
}

fn keys(kv: &Kv, start: &str, end: Option<Vec<u8>>, limit: u32) -> (Vec<String>, bool) {
    let query = KvQuery::Range { start: key(start), end, limit };
    let Ok(KvReply::Entries { entries, more }) = kv.query(query, &mut Query::default()) else {
        panic!("a range is answered with entries")
    };
    (entries.into_iter().map(|entry| String::from_utf8(entry.key).unwrap()).collect(), more)
}

fn watched(start: &str, end: Option<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut at = Query::default();
    Kv::default().query(KvQuery::Range { start: key(start), end, limit: 1 }, &mut at).unwrap();
    at.into_watched()
}

#[test]
fn an_entry_is_readable_until_it_is_deleted() {
    let mut kv = Kv::default();
    put(&mut kv, 7, None, "a", "1");
    let expected = KvEntry { key: key("a"), value: key("1"), index: 7, session: None };
    let get = KvQuery::Get { key: key("a") };
    assert_eq!(kv.query(get.clone(), &mut Query::default()), Ok(KvReply::Entry(Some(expected))));
    assert_eq!(apply(&mut kv, 8, KvCommand::Delete { key: key("a") }), KvReply::Deleted { existed: true });
    assert_eq!(apply(&mut kv, 9, KvCommand::Delete { key: key("a") }), KvReply::Deleted { existed: false });
    assert_eq!(kv.query(get, &mut Query::default()), Ok(KvReply::Entry(None)));
}

#[test]
fn a_put_replaces_a_value_of_any_length() {
    let mut kv = Kv::default();
    for (index, value) in [(1, "one"), (2, "two"), (3, "three"), (4, "")] {
        put(&mut kv, index, None, "a", value);
        assert_eq!(
            kv.entry(&key("a").into()),
            Some(KvEntry { key: key("a"), value: key(value), index, session: None })
        );
    }
}

#[test]
fn compare_and_set_writes_only_if_the_expectation_holds() {
    let mut kv = Kv::default();
    let mut cas = |index, expected, new: Option<&str>| {
        let command = KvCommand::CompareAndSet { key: key("a"), expected, new: new.map(key) };
        apply(&mut kv, index, command)
    };
    assert_eq!(cas(1, KvExpected::Value(key("x")), Some("1")), KvReply::Conflict { current: None });
    assert_eq!(cas(2, KvExpected::Absent, Some("1")), KvReply::Written { index: 2 });
    assert!(matches!(cas(3, KvExpected::Absent, Some("2")), KvReply::Conflict { current: Some(_) }));
    assert_eq!(cas(4, KvExpected::Value(key("1")), Some("2")), KvReply::Written { index: 4 });
    assert!(matches!(cas(5, KvExpected::Index(2), None), KvReply::Conflict { .. }));
    assert_eq!(cas(6, KvExpected::Index(4), None), KvReply::Deleted { existed: true });
}

#[test]
fn ending_a_session_removes_the_entries_that_it_still_owns() {
    let mut kv = Kv::default();
    put(&mut kv, 1, Some(50), "mine", "1");
    put(&mut kv, 2, Some(50), "taken", "1");
    put(&mut kv, 3, Some(50), "stolen", "1");
    put(&mut kv, 4, None, "taken", "2");
    put(&mut kv, 5, Some(60), "stolen", "2");
    let mut at = Apply::at(6, 0);
    kv.expire_session(50, &mut at);
    assert_eq!(at.into_changed(), [key(""), key("mine")]);
    assert_eq!(keys(&kv, "", None, 9), (vec!["stolen".to_owned(), "taken".to_owned()], false));
    kv.expire_session(60, &mut Apply::at(7, 0));
    assert_eq!(keys(&kv, "", None, 9), (vec!["taken".to_owned()], false));
    assert!(kv.owned.is_empty());
}

#[test]
fn ranges_are_ordered_bounded_and_never_panic() {
    let mut kv = Kv::default();
    for (index, name) in ["b", "a/2", "a/1", "c"].into_iter().enumerate() {
        put(&mut kv, index as u64 + 1, None, name, "");
    }
    assert_eq!(keys(&kv, "a/", prefix_end(b"a/"), 9), (vec!["a/1".to_owned(), "a/2".to_owned()], false));
    assert_eq!(keys(&kv, "a/2", None, 2), (vec!["a/2".to_owned(), "b".to_owned()], true));
    assert_eq!(keys(&kv, "c", Some(key("b")), 9), (vec![], false));
    assert_eq!(keys(&kv, "b", Some(key("b")), 9), (vec![], false));
    assert_eq!(prefix_end(b"a\xff"), Some(key("b")));
    assert_eq!(prefix_end(b"\xff"), None);
}

#[test]
fn a_range_ends_at_its_byte_bound() {
    let mut kv = Kv::default();
    let big = "x".repeat(MAX_RANGE_BYTES);
    put(&mut kv, 1, None, "a", &big);
    put(&mut kv, 2, None, "b", &big);
    assert_eq!(keys(&kv, "", None, 9), (vec!["a".to_owned()], true));
}

#[test]
fn a_range_watches_a_folder_that_every_change_in_it_reports() {
    let changed = put(&mut Kv::default(), 1, None, "a/b/c", "");
    assert_eq!(changed, [key(""), key("a/"), key("a/b/"), key("a/b/c")]);
    assert_eq!(watched("a/b/", prefix_end(b"a/b/")), [key("a/b/")]);
    assert_eq!(watched("a/b", prefix_end(b"a/b")), [key("a/")]);
    assert_eq!(watched("a/b/", Some(key("a/b/x"))), [key("a/b/")]);
    assert_eq!(watched("a/", None), [key("")]);
    assert_eq!(watched("a/b", Some(key("b"))), [key("")]);
    // A key that is nested deeper than the limit still reports its outer folders.
    let deep = "d/".repeat(MAX_FOLDERS + 2);
    let changed = put(&mut Kv::default(), 1, None, &format!("{deep}x"), "");
    assert!(changed.contains(&watched(&deep, prefix_end(deep.as_bytes())).remove(0)));
}

#[test]
fn a_key_has_bounds() {
    let mut kv = Kv::default();
    for bad in [vec![], vec![0; MAX_KEY_BYTES + 1]] {
        let command = KvCommand::Put { key: bad, value: vec![] };
        assert!(kv.apply(command, &mut Apply::at(1, 0)).is_err());
    }
    assert_eq!(kv, Kv::default());
}

#[test]
fn a_full_store_refuses_only_commands_that_grow_it() {
    let mut cluster = Cluster::<Kv>::start(b"").unwrap();
    cluster.set_memory_budget(64 << 10);
    let put = |name: &str, bytes: usize| KvCommand::Put { key: key(name), value: vec![7; bytes] };
    let session = cluster.open_session();
    cluster.write_ephemeral(session, &put("mine", 1000)).unwrap();
    let stored = (0..).take_while(|number| cluster.write(&put(&format!("k{number}"), 1000)).is_ok()).count();
    assert!((10..24).contains(&stored), "{stored} entries");
    let is_refused = |reply: Result<KvReply, String>| reply.is_err_and(|reason| reason.contains("full"));
    assert!(is_refused(cluster.write(&put("another", 1000))));
    assert!(is_refused(cluster.write(&put("k0", 5000))));
    assert!(is_refused(cluster.write_ephemeral(session, &put("k0", 1000))), "an ephemeral entry takes more");
    let replace = KvCommand::CompareAndSet { key: key("k1"), expected: KvExpected::Absent, new: Some(vec![7; 5000]) };
    assert!(matches!(cluster.write(&replace), Ok(KvReply::Conflict { .. })));

    cluster.write(&put("k0", 1000)).unwrap();
    assert!(matches!(cluster.query(&KvQuery::Get { key: key("k1") }), Ok(KvReply::Entry(Some(_)))));
    cluster.write(&KvCommand::Delete { key: key("k1") }).unwrap();
    cluster.write(&put("another", 1000)).unwrap();
    assert!(is_refused(cluster.write(&put("one more", 1000))));
    cluster.end_session(session);
    cluster.write(&put("one more", 1000)).unwrap();
    cluster.write(&put("k0", 10)).unwrap();
    // A restored store refuses the same commands.
    cluster.check();
    cluster.set_memory_budget(128 << 10);
    cluster.write(&put("k0", 5000)).unwrap();
}

#[test]
fn the_tracked_size_matches_the_entries() {
    let mut kv = Kv::default();
    for index in 1..200u64 {
        let session = [None, Some(1), Some(2)][index as usize % 3];
        put(&mut kv, index, session, &format!("k{}", index % 17), &"v".repeat((index * 31 % 90) as usize));
        if index.is_multiple_of(5) {
            apply(&mut kv, index, KvCommand::Delete { key: key(&format!("k{}", index % 13)) });
        }
        let size_bytes: u64 = kv.entries.iter().map(|(key, stored)| stored.size_bytes(key)).sum();
        assert_eq!(kv.size_bytes, size_bytes);
    }
    kv.expire_session(1, &mut Apply::at(200, 0));
    kv.expire_session(2, &mut Apply::at(201, 0));
    assert!(kv.owned.is_empty());
    let unowned: Vec<_> = kv.entries.keys().cloned().collect();
    unowned.iter().for_each(|key| drop(kv.delete(key, &mut Apply::at(202, 0))));
    assert_eq!(kv, Kv::default());
}

#[test]
fn a_snapshot_gives_the_same_state_for_every_chunk_size() {
    let mut kv = Kv::default();
    for index in 1..50u64 {
        let session = index.is_multiple_of(3).then_some(2);
        put(&mut kv, index, session, &format!("k{}", index % 20), &"v".repeat(index as usize));
    }
    let write = |max_bytes| {
        let (mut reader, mut chunks) = (Reader::default(), Vec::new());
        while let Some(chunk) = kv.next_chunk(&mut reader, max_bytes) {
            assert!((1..=max_bytes).contains(&chunk.len()));
            chunks.push(chunk);
        }
        chunks
    };
    for max_bytes in [1, 10, 64, 1 << 20] {
        let chunks = write(max_bytes);
        assert_eq!(chunks.concat(), write(4096).concat());
        let mut writer = Kv::begin(&Origin::default()).unwrap();
        chunks.into_iter().for_each(|chunk| Kv::take_chunk(&mut writer, chunk).unwrap());
        assert_eq!(Kv::finish(writer).as_ref(), Ok(&kv));
    }
}

/// Checks `samples.txt`, which zraft's own tests pass to `zraft component check`.
#[test]
fn the_samples_file_is_up_to_date() {
    let mut cluster = Cluster::<Kv>::start(b"").unwrap();
    let put = |name: &str, value: &str| KvCommand::Put { key: key(name), value: key(value) };
    let compare_and_set =
        |expected, new: Option<&str>| KvCommand::CompareAndSet { key: key("folder/b"), expected, new: new.map(key) };
    let session = cluster.open_session();
    cluster.write(&put("folder/a", "1")).unwrap();
    cluster.write_ephemeral(session, &put("folder/b", "2")).unwrap();
    let (range, on_folder) =
        cluster.watch(&KvQuery::Range { start: key("folder/"), end: Some(key("folder0")), limit: 9 });
    assert!(matches!(range, Ok(KvReply::Entries { entries, more: false }) if entries.len() == 2));
    cluster.write(&put("other", "3")).unwrap();
    assert!(!cluster.has_fired(on_folder));
    cluster.end_session(session);
    assert!(cluster.has_fired(on_folder));
    cluster.write(&compare_and_set(KvExpected::Absent, Some("4"))).unwrap();
    cluster.write(&compare_and_set(KvExpected::Value(key("4")), Some("5"))).unwrap();
    cluster.write(&compare_and_set(KvExpected::Index(cluster.index()), None)).unwrap();
    cluster.query(&KvQuery::Get { key: key("folder/a") }).unwrap();
    cluster.write(&KvCommand::Delete { key: key("folder/a") }).unwrap();
    cluster.write(&put("", "a key must not be empty")).unwrap_err();
    cluster.check();
    assert_eq!(cluster.samples(), include_str!("../samples.txt"));
}
