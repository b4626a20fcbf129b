//! The events that calls and timers emit, and the changes of tables.

use super::*;
use crate::feature_level::FeatureLevel;

#[test]
fn a_call_emits_the_final_state_of_each_row_that_it_changes_in_the_order_of_the_keys() {
    let mut cluster = Cluster::start();
    let writes = [("notes", 3, "c"), ("notes", 1, "first"), ("quiet", 2, "q"), ("notes", 2, "b"), ("notes", 1, "a")];
    let write = move |store: &mut Transaction| {
        writes.into_iter().try_for_each(|(table, number, note)| store.put(key(table, number), row(note)))
    };
    cluster.call(write).unwrap();
    cluster.call(|store| store.delete(&key("notes", 2))).unwrap();
    cluster.call(|store| store.delete_range(&KeyRange { start: key("notes", 0), end: Some(key("quiet", 9)) })).unwrap();

    let entries =
        [vec![written(1, "a"), written(2, "b"), written(3, "c")], vec![deleted(2)], vec![deleted(1), deleted(3)]];
    assert_eq!(cluster.entries("notes").unwrap(), entries);
    assert!(cluster.machine.stream("quiet").is_none());
}

#[test]
fn a_failed_call_emits_and_sends_nothing() {
    let mut cluster = Cluster::start();
    let act = |store: &mut Transaction| {
        store.put(key("notes", 1), row("a"))?;
        store.emit("news", text("a"))?;
        charge(store, 1)
    };
    assert_refused(cluster.call(move |store| act(store).and(fail())), "it fails");
    assert_eq!([cluster.events("notes"), cluster.events("news")], [NOTHING; 2]);
    assert_eq!((cluster.pending(), cluster.machine.next_deadline_ms()), (Vec::new(), None));

    cluster.call(act).unwrap();
    assert_eq!([cluster.events("notes"), cluster.events("news")], [[written(1, "a")], [json!("a")]]);
    assert_eq!(cluster.pending().len(), 1);
}

#[test]
fn the_changes_of_a_table_have_the_lifetimes_of_its_export_and_include_their_ends() {
    let mut cluster = Cluster::start();
    cluster.apply(&Command::OpenSession(SessionTerms {
        identity: "zraft://client/a".to_owned(),
        secret: Digest::of(b""),
        timeout_ms: TIMEOUT_MS,
    }));
    let session = cluster.machine.applied().index.0;
    let lifetimes =
        [Lifetime::Until(2_000), Lifetime::Session(session), Lifetime::Until(2_000), Lifetime::Until(2_000)];
    let write = move |store: &mut Transaction| {
        (1..).zip(lifetimes).try_for_each(|(number, it)| store.put_for(key("notes", number), row("a"), it).map(drop))
    };
    cluster.call(write).unwrap();
    let expiring = |number, note| with(written(number, note), "expires_ms", 2_000);
    let lines = [expiring(1, "a"), with(written(2, "a"), "session", session), expiring(3, "a"), expiring(4, "a")];
    assert_eq!([cluster.events("notes"), cluster.export()], [lines.clone(), lines]);

    // The write has the same lifetime as before, so it stores none.
    cluster.call(|store| store.put_for(key("notes", 1), row("b"), Lifetime::Until(2_000)).map(drop)).unwrap();
    cluster.call(|store| store.set_lifetime(&key("notes", 3), Some(Lifetime::Until(9_000))).map(drop)).unwrap();
    cluster.call(|store| store.put(key("notes", 4), row("b"))).unwrap();
    assert_eq!(
        cluster.events("notes"),
        [expiring(1, "b"), with(written(3, "a"), "expires_ms", 9_000), written(4, "b")]
    );

    cluster.wait(1_000);
    assert_eq!(cluster.events("notes"), [deleted(1)]);
    cluster.apply(&Command::CloseSession { session: SessionId(session) });
    assert_eq!(cluster.events("notes"), [deleted(2)]);
}

#[test]
fn imports_and_migrations_are_changes_like_any_other() {
    let mut cluster = Cluster::start();
    let lines = [with(written(1, "a"), "expires_ms", 9_000), written(2, "b")];
    assert!(matches!(cluster.import(&lines), Imported::Done { .. }));
    let refused = cluster.import(&[written(3, "c"), json!({ "raw_key": "cg==", "raw_value": "" })]);
    assert!(matches!(refused, Imported::Refused { .. }), "{refused:?}");
    assert_eq!(cluster.entries("notes").unwrap(), [lines]);

    let migrate = |store: &mut Transaction| store.put(key("notes", 1), row("new")).and(store.delete(&key("notes", 2)));
    cluster.script(move |store| migrate(store).and(fail()));
    assert_refused(cluster.upgrade(|_| {}, &[]), "it fails");
    cluster.script(migrate);
    cluster.upgrade(|_| {}, &[]).unwrap();
    assert_eq!(cluster.entries("notes").unwrap(), [[with(written(1, "new"), "expires_ms", 9_000), deleted(2)]]);
}

#[test]
fn at_level_7_a_table_begins_its_stream_anew_only_if_its_types_or_its_version_change() {
    let index = json!([{ "name": "by-key", "key": "u8", "fields": ["$key"] }]);
    let edits = [
        ("indexes", index, true),
        ("changes", json!("admins"), true),
        ("row", json!({ "option": "string" }), false),
        ("version", json!(2), false),
    ];
    for (name, value, continues) in edits {
        let mut cluster = Cluster::start();
        cluster.call(|store| store.put(key("notes", 1), row("a")).and(store.emit("news", text("a")))).unwrap();
        cluster.upgrade(|description| description["tables"][0][name] = value, &[]).unwrap();
        let expected = if continues { Ok(vec![vec![written(1, "a")]]) } else { Err(Expiry::Upgrade) };
        assert_eq!(cluster.entries("notes"), expected, "{name}");

        cluster.import(&[written(2, "b")]);
        assert_eq!(cluster.events("notes"), [written(2, "b")], "{name}");
        assert_eq!(cluster.events("news"), ["a"], "other streams continue");
    }
}

/// A cluster at the newest level, whose consumer has yet to read that the note 1 was written.
fn with_unread_note() -> Cluster {
    let mut cluster = Cluster::with_quota(1 << 30);
    cluster.apply(&Command::RaiseLevel { level: FeatureLevel::NEWEST });
    cluster.call(|store| store.put(key("notes", 1), row("a"))).unwrap();
    cluster
}

/// Asserts that the consumer gets that note and nothing else, before its cursor expires.
#[track_caller]
fn assert_note_precedes(cluster: &mut Cluster, cause: Expiry) {
    let now = cluster.machine.cursor();
    let view = cluster.machine.stream("notes").unwrap();
    let mut page = view.read(Start::After(now.at(Index::ZERO)), now.index()).unwrap().unwrap();
    let format = EventFormat::parse(&page.format).unwrap().unwrap();
    assert_eq!(format.to_json(&Record::take(&mut page.records).unwrap().events[0]), Ok(written(1, "a")));
    assert!(page.records.is_empty());
    assert_eq!(cluster.entries("notes"), Err(cause));
}

#[test]
fn the_earlier_events_of_a_changed_table_are_read_before_its_cursors_expire() {
    let mut cluster = with_unread_note();
    for version in [2, 3] {
        cluster.upgrade(|description| description["tables"][0]["version"] = json!(version), &[]).unwrap();
        cluster.import(&[written(version, "b")]);
    }
    assert_note_precedes(&mut cluster, Expiry::Upgrade);
    assert_eq!(cluster.events("notes"), [written(3, "b")], "a consumer that starts again does not expire again");
}

#[test]
fn a_large_migration_deletes_no_earlier_event() {
    let mut cluster = with_unread_note();
    cluster.script(|store| (0..9).try_for_each(|number| store.put(key("notes", number), row(&"x".repeat(1_000_000)))));
    cluster.upgrade(|_| {}, &[]).unwrap();
    assert_note_precedes(&mut cluster, Expiry::TooLarge);
}

#[test]
fn cursors_outlast_a_change_of_a_table_if_all_its_rows_export_unchanged() {
    let mut cluster = with_unread_note();
    cluster.upgrade(|description| description["tables"][0]["row"] = json!({ "option": "string" }), &[]).unwrap();
    assert_eq!([cluster.events("notes"), cluster.export()], [[written(1, "a")], [written(1, "a")]]);

    cluster.call(|store| store.delete(&key("notes", 1))).unwrap();
    cluster.upgrade(|description| description["tables"][0]["version"] = json!(2), &[]).unwrap();
    cluster.import(&[written(2, "b")]);
    assert_eq!(cluster.events("notes"), [deleted(1), written(2, "b")], "the table was empty");
}

#[test]
fn an_entry_that_changes_too_much_of_a_table_begins_its_stream_anew() {
    let mut cluster = Cluster::with_quota(1 << 30);
    let rows = u8::try_from(Event::MAX_ENTRY_BYTES / 1_000_000).unwrap();
    let write = |rows: u8| {
        move |store: &mut Transaction| {
            (0..rows).try_for_each(|number| store.put(key("notes", number), row(&"x".repeat(1_000_000))))
        }
    };
    cluster.call(write(rows)).unwrap();
    assert_eq!(cluster.events("notes").len(), usize::from(rows));

    cluster.call(write(rows + 1)).unwrap();
    assert_eq!(cluster.entries("notes"), Err(Expiry::TooLarge));
    cluster.call(|store| store.delete(&key("notes", 0))).unwrap();
    assert_eq!(cluster.events("notes"), [deleted(0)]);
}

#[test]
fn old_events_keep_their_form_after_the_type_of_their_stream_has_changed() {
    let mut cluster = Cluster::start();
    cluster.call(|store| store.emit("news", text("a"))).unwrap();
    cluster.upgrade(|description| description["streams"][1]["data"] = json!("u8"), &[]).unwrap();
    assert_refused(cluster.call(|store| store.emit("news", text("b"))), "does not have the type of the stream news");
    cluster.call(|store| store.emit("news", small(7))).unwrap();
    assert_eq!(cluster.events("news"), [json!("a"), json!(7)]);
}

fn set_plain_timers(cluster: &mut Cluster, count: u8) {
    let set = move |store: &mut Transaction| {
        (0..count).try_for_each(|number| store.set_timer(&format!("plain/{number}"), START_MS + 1, small(number)))
    };
    cluster.call(set).unwrap();
}

#[test]
fn of_the_timers_of_one_entry_only_those_that_commit_emit() {
    let mut cluster = Cluster::start();
    set_plain_timers(&mut cluster, 3);
    cluster.handle_with(Some(|name, store| {
        store.emit("news", text(name))?;
        if name == "plain/1" { store.put(key("notes", 1), row("a")).and(fail()) } else { Ok(()) }
    }));
    cluster.wait(1);
    assert_eq!(cluster.entries("news").unwrap(), [["plain/0", "plain/2"]]);
    assert_eq!(cluster.events("notes"), NOTHING);

    cluster.handle_with(Some(|name, store| store.emit("news", text(name))));
    cluster.wait(FIRST_TIMER_RETRY_MS);
    assert_eq!(cluster.events("news"), ["plain/1"]);
}

#[test]
fn a_fault_takes_back_the_events_of_the_earlier_timers_of_its_entry() {
    let mut cluster = Cluster::start();
    set_plain_timers(&mut cluster, 2);
    cluster.time_ms += 1;
    cluster.build.script.lock().unwrap().overflowing = Some("plain/1");
    assert!(cluster.try_apply(Payload::Data(Command::AdvanceTime.encode())).is_err());

    cluster.build.script.lock().unwrap().overflowing = None;
    cluster.wait(0);
    assert_eq!(cluster.fired(), [json!(["plain/0", 0]), json!(["plain/1", 1])]);
}

#[test]
fn timers_that_emit_much_spread_over_entries_and_leave_no_gap() {
    let mut cluster = Cluster::start();
    set_plain_timers(&mut cluster, 9);
    cluster.handle_with(Some(|_, store| store.emit("news", text(&"x".repeat(MAX_EVENT_BYTES - TEXT_BYTES)))));
    cluster.wait(1);
    assert_eq!(cluster.entries("news").unwrap().iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 2, 2, 1]);
}

#[test]
fn events_are_limited_in_their_stream_their_type_and_their_size() {
    let mut cluster = Cluster::start();
    let mut emit = |stream: &'static str, events: Vec<Bytes>| {
        // The component cannot save its call by ignoring the error.
        cluster.call(move |store| {
            events.into_iter().for_each(|event| drop(store.emit(stream, event)));
            Ok(())
        })
    };
    let of_size = |bytes: usize| text(&"x".repeat(bytes - TEXT_BYTES));
    assert_refused(emit("other", vec![text("a")]), "the stream \"other\", which its description lacks");
    assert_refused(emit("notes", vec![text("a")]), "the stream \"notes\", which its description lacks");
    assert_refused(emit("news", vec![text("a"), small(1)]), "does not have the type");
    assert_refused(emit("news", vec![of_size(MAX_EVENT_BYTES + 1)]), "an event may have");

    let mut events = vec![of_size(MAX_EVENT_BYTES); 3];
    let rest_bytes = MAX_EMITTED_BYTES - 3 * MAX_EVENT_BYTES - 4 * Event::OVERHEAD_BYTES;
    assert_refused(emit("news", [&events[..], &[of_size(rest_bytes + 1)]].concat()), "the events of a call may have");
    events.push(of_size(rest_bytes));
    emit("news", events).unwrap();
    assert_eq!(cluster.events("news").len(), 4);
}

#[test]
fn queries_and_migrations_neither_emit_nor_send() {
    let emit = |store: &mut Transaction| store.emit("news", text("a"));
    let send = |store: &mut Transaction| charge(store, 1);
    let mut cluster = Cluster::start();
    for (body, action) in [(emit as fn(&mut Transaction) -> _, "emit an event"), (send, "send a request")] {
        cluster.script(body);
        let answer = cluster.machine.view().unwrap().query(&Caller::default(), &run()).unwrap();
        assert_eq!(answer.reply, Err(HostRefusal::QueryWrites.encode()));

        cluster.script(body);
        assert_refused(cluster.upgrade(|_| {}, &[]), &format!("a migration cannot {action}"));
    }
    assert_eq!((cluster.events("news"), cluster.pending()), (Vec::new(), Vec::new()));
}
