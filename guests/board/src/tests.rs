use zraft_service::testing::Cluster;

use super::*;

fn add(cluster: &mut Cluster, user: &str, text: &str) -> u64 {
    cluster.client().user(user).call(|| Board::add(text.to_owned(), Color::Blue, 10, 20)).unwrap()
}

fn undo(cluster: &mut Cluster, user: &str) -> Result<(), String> {
    cluster.client().user(user).call(Board::undo)
}

/// Texts and places of all notes.
fn notes(cluster: &mut Cluster) -> Vec<(String, u32, u32)> {
    cluster.query(|| Board::notes().into_iter().map(|note| (note.text, note.x, note.y)).collect())
}

#[test]
fn notes_are_written_moved_and_deleted_within_limits() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let tea = add(&mut cluster, "ann", "tea");
    cluster.call(|| Board::write(tea, "green tea".to_owned())).unwrap();
    cluster.call(|| Board::move_(tea, 30, u32::MAX)).unwrap();
    assert_eq!(notes(&mut cluster), [("green tea".to_owned(), 30, MAX_Y)]);
    assert!(cluster.call(|| Board::write(tea, "é".repeat(MAX_CHARS))).is_ok());
    assert!(cluster.call(|| Board::write(tea, "x".repeat(MAX_CHARS + 1))).is_err());
    cluster.call(|| Board::delete(tea)).unwrap();
    assert!(cluster.call(|| Board::move_(tea, 0, 0)).is_err() && notes(&mut cluster).is_empty());
    for _ in 0..MAX_NOTES {
        add(&mut cluster, "ann", "");
    }
    assert!(cluster.call(|| Board::add(String::new(), Color::Pink, 0, 0)).unwrap_err().contains("delete some"));
}

#[test]
fn each_user_takes_back_own_changes() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let tea = add(&mut cluster, "ann", "tea");
    let milk = add(&mut cluster, "bob", "milk");
    cluster.client().user("ann").call(|| Board::move_(tea, 5, 5)).unwrap();
    cluster.client().user("ann").call(|| Board::delete(milk)).unwrap();
    undo(&mut cluster, "ann").unwrap();
    assert_eq!(notes(&mut cluster), [("tea".to_owned(), 5, 5), ("milk".to_owned(), 10, 20)]);
    undo(&mut cluster, "ann").unwrap();
    assert_eq!(notes(&mut cluster)[0], ("tea".to_owned(), 10, 20));
    undo(&mut cluster, "ann").unwrap();
    assert_eq!(undo(&mut cluster, "ann"), Err("there is nothing to undo".to_owned()));
    undo(&mut cluster, "bob").unwrap();
    assert_eq!(notes(&mut cluster), []);
}

#[test]
fn nobody_takes_back_what_others_have_changed_since() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let first = add(&mut cluster, "ann", "first");
    let second = add(&mut cluster, "ann", "second");
    cluster.client().user("bob").call(|| Board::write(second, "bob's".to_owned())).unwrap();
    undo(&mut cluster, "ann").unwrap();
    assert_eq!(notes(&mut cluster), [("bob's".to_owned(), 10, 20)], "{first}");
    assert!(undo(&mut cluster, "ann").is_err());
}

#[test]
fn changes_are_kept_for_a_day_and_up_to_a_number() {
    let mut cluster = Cluster::of(DESCRIPTION);
    for _ in 0..MAX_CHANGES + 5 {
        add(&mut cluster, "ann", "");
    }
    while undo(&mut cluster, "ann").is_ok() {}
    assert_eq!(notes(&mut cluster).len(), 5);
    add(&mut cluster, "ann", "");
    cluster.wait_ms(CHANGE_LIFETIME_MS);
    assert!(undo(&mut cluster, "ann").is_err());
}

#[test]
fn who_leaves_is_not_at_the_board_any_more() {
    let mut cluster = Cluster::of(DESCRIPTION);
    assert!(cluster.call(Board::here).is_err(), "without a session");
    let sessions = ["bob", "ann", "ann"].map(|user| (cluster.open_session(), user));
    for (session, user) in sessions {
        cluster.client().user(user).session(session).call(Board::here).unwrap();
    }
    assert_eq!(cluster.query(Board::people), ["ann", "ann", "bob"]);
    cluster.end_session(sessions[1].0);
    assert_eq!(cluster.query(Board::people), ["ann", "bob"]);
}
