//! Checks which events and changes a test cluster lists, and which it refuses.

use crate::outside::Stream;
use crate::testing::{Client, Cluster};
use crate::{Lifetime, Table, context};

crate::describe! {
    const ITEMS: Table<u8, String> = Table::new("items");
    const QUIET: Table<u8, u8> = Table::new("quiet");
    const NOTES: Stream<String> = Stream::new("notes");

    stream NOTES: users;
    changes ITEMS: claim("role", "auditor");
    raw;
}

fn note(text: &str) {
    NOTES.emit(&text.to_owned());
}

fn put(key: u8, text: &str) {
    ITEMS.put(key, &text.to_owned());
}

/// Returns the changes like `1=a 2=-`, where `-` is a deletion.
fn changes(cluster: &Cluster) -> String {
    let show = |(key, row): (u8, Option<String>)| format!("{key}={}", row.as_deref().unwrap_or("-"));
    cluster.changes(&ITEMS).into_iter().map(show).collect::<Vec<_>>().join(" ")
}

/// Returns why a call is aborted, or an empty string.
fn abort(cluster: &mut Cluster, function: impl FnOnce()) -> String {
    let call = || -> Result<(), ()> {
        function();
        Ok(())
    };
    cluster.client().try_call(call).err().unwrap_or_default()
}

#[test]
fn only_committed_calls_have_events_and_changes() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let write = |text| {
        note(text);
        put(1, text);
    };
    cluster.run(|| write("first"));
    let refused = cluster.call(|| {
        write("refused");
        Err::<(), _>("no")
    });
    let aborted = abort(&mut cluster, || {
        write("aborted");
        panic!("as the test expects");
    });
    cluster.run(|| write("last"));

    assert_eq!((refused, aborted.as_str()), (Err("no"), "as the test expects"));
    assert_eq!(cluster.events(&NOTES), ["first", "last"]);
    assert_eq!(changes(&cluster), "1=first 1=last");
}

#[test]
fn a_call_has_one_change_for_each_row_in_the_order_of_the_keys() {
    let mut cluster = Cluster::of(DESCRIPTION);
    cluster.run(|| {
        [(3, "a"), (2, "b"), (3, "c"), (1, "gone")].into_iter().for_each(|(key, text)| put(key, text));
        ITEMS.remove(1);
        ITEMS.remove(9);
        QUIET.put(1, &1);
    });
    cluster.run(|| ITEMS.clear());
    assert_eq!(changes(&cluster), "2=b 3=c 2=- 3=-");
}

#[test]
fn expiries_ended_sessions_and_timers_are_changes() {
    let mut cluster = Cluster::of(DESCRIPTION).on_timer(|_, _| put(1, "again")).on_session_ended(|_, _| note("ended"));
    let (session, at_ms) = (cluster.open_session(), cluster.now_ms() + 10);
    cluster.client().session(session).ephemeral().run(|| put(2, "held"));
    cluster.run(|| {
        assert!(ITEMS.put_for(1, &"brief".to_owned(), Lifetime::Until(at_ms)));
        context::set_timer("again", at_ms, b"");
    });
    cluster.wait_ms(10);
    cluster.end_session(session);
    assert_eq!(changes(&cluster), "2=held 1=brief 1=- 1=again 2=-");
    assert_eq!(cluster.events(&NOTES), ["ended"]);
}

#[test]
fn changes_start_again_where_a_node_ends_its_cursors() {
    let mut cluster = Cluster::of(DESCRIPTION);
    cluster.run(|| {
        put(1, "a");
        note("kept");
    });
    cluster.upgrade_to(DESCRIPTION, b"").unwrap();
    assert_eq!(changes(&cluster), "1=a");

    let mut migrated = cluster.clone();
    migrated.migrate(b"", |_, _| Ok(ITEMS.rewrite(None, 10))).unwrap();
    assert_eq!((changes(&migrated).as_str(), migrated.events(&NOTES).len()), ("1=a 1=a", 1));

    // The steps of a migration count together, and the last one comes after the limit.
    let flood = |_, progress: Option<Vec<u8>>| {
        let step = progress.map_or(0, |progress| progress[0]);
        put(step, &"x".repeat(900 << 10));
        Ok((step < 10).then(|| vec![step + 1]))
    };
    migrated.migrate(b"", flood).unwrap();
    migrated.run(|| put(7, "later"));
    assert_eq!(changes(&migrated), "7=later");

    let mut flooded = cluster.clone();
    flooded.run(|| (0..10).for_each(|key| put(key, &"x".repeat(900 << 10))));
    flooded.run(|| put(7, "later"));
    assert_eq!(changes(&flooded), "7=later");

    mod second {
        crate::describe! {
            pub const ITEMS: crate::Table<u8, String> = crate::Table::new("items").version(2, |old| old.read());
            changes ITEMS: users;
        }
    }
    // Without rows, only the version tells that the table has changed.
    cluster.run(|| ITEMS.clear());
    cluster.upgrade_to(second::DESCRIPTION, b"").unwrap();
    assert_eq!(cluster.changes(&second::ITEMS), []);
}

#[test]
fn what_a_node_refuses_aborts_a_call() {
    let cluster = &mut Cluster::of(DESCRIPTION);
    assert!(abort(cluster, || Stream::new("other").emit(&1)).contains("no stream 'other'"));
    assert!(abort(cluster, || Stream::new("items").emit(&1)).contains("no stream 'items'"));
    assert!(abort(cluster, || Stream::new("notes").emit(&1)).contains("is no String"));
    assert!(abort(&mut Cluster::new(), || note("")).contains("Cluster::of(DESCRIPTION)"));

    // A string of this length takes 6 bytes more.
    let emit = |count, bytes: usize| move || (0..count).for_each(|_| note(&"x".repeat(bytes - 6)));
    assert_eq!(abort(cluster, emit(1, 1 << 20)), "");
    assert!(abort(cluster, emit(1, (1 << 20) + 1)).contains("the limit is 1048576"));
    assert_eq!(abort(cluster, emit(4, (1 << 20) - 16)), "");
    assert!(abort(cluster, emit(4, (1 << 20) - 15)).contains("more than 4 MiB"));
}

#[test]
#[should_panic(expected = "a query cannot write")]
fn a_query_cannot_emit() {
    Cluster::of(DESCRIPTION).query(|| note("no"));
}

#[test]
#[should_panic(expected = "a migration cannot emit")]
fn a_migration_cannot_emit() {
    let _ = Cluster::of(DESCRIPTION).migrate(b"", |_, _| {
        note("no");
        Ok(None)
    });
}

#[test]
#[should_panic(expected = "the table 'quiet' has no stream")]
fn a_table_has_changes_only_if_it_asks_for_them() {
    let _ = Cluster::of(DESCRIPTION).changes(&QUIET);
}

#[test]
fn each_rule_admits_its_readers() {
    let readable = |client: Client<'_>| ["notes", "items"].map(|stream| client.may_read(stream));
    let mut cluster = Cluster::of(DESCRIPTION);
    assert_eq!(readable(cluster.client()), [false, false]);
    assert_eq!(readable(cluster.client().user("ann")), [true, false]);
    assert_eq!(readable(cluster.client().user("ann").claim("role", "auditor")), [true, true]);
}
