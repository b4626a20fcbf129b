//! The test cluster finds each mistake, although no call of the test shows it.

use zraft_backend::testing::Cluster;

use super::*;

fn story(variant: &str) -> Cluster<Roster> {
    let mut cluster = Cluster::start(variant.as_bytes()).unwrap();
    let session = cluster.open_session();
    cluster.write(&Command::Add("a".into(), 1)).unwrap();
    cluster.query(&Question::Owner("a0".into())).unwrap();
    cluster.write(&Command::Rename("a0".into(), "b0".into())).unwrap();
    cluster.write(&Command::Add("a".into(), 1)).unwrap();
    cluster.write(&Command::Remove("b0".into())).unwrap();
    cluster.write_ephemeral(session, &Command::Add("c".into(), 1)).unwrap();
    cluster.query(&Question::Has("b0".into())).unwrap();
    cluster.end_session(session);
    cluster
}

#[test]
fn each_mistake_is_named_with_its_calls_and_its_fix() {
    for (variant, parts) in [
        ("late-refusal", [r#"{"rename":["a0","b0"]} is refused"#, "changes the state", "keep_changes"]),
        ("forgotten-key", [r#"{"remove":"b0"} changes"#, r#"the query {"has":"b0"}"#, "at.changed"]),
        ("no-end", [r#"{"add":["c",1]} adds ephemeral data"#, "session 1", "expire_session"]),
        ("counted-queries", [r#"queries {"owner":"a0"}"#, r#"{"rename":["a0","b0"]}"#, "in a command"]),
    ] {
        let panic = std::panic::catch_unwind(|| story(variant).check()).expect_err(variant);
        let message: String = *panic.downcast().unwrap();
        assert!(parts.iter().all(|part| message.contains(part)) && message.lines().count() <= 2, "{message}");
    }
}

#[test]
fn right_code_passes_also_if_its_refusals_are_counted() {
    for variant in ["right", "events", "counted-refusals"] {
        story(variant).check();
    }
}

#[test]
fn a_trigger_without_keys_fires_after_any_command_and_so_does_that_of_a_refusal() {
    let mut cluster = story("right");
    let questions = [Question::Count, Question::Owner("x0".into()), Question::Has("x0".into())];
    let triggers = questions.map(|question| cluster.watch(&question).1);
    cluster.open_session();
    assert_eq!(triggers.map(|trigger| cluster.has_fired(trigger)), [false; 3]);

    cluster.write(&Command::Add("y".into(), 1)).unwrap();
    assert_eq!(triggers.map(|trigger| cluster.has_fired(trigger)), [true, true, false]);
}
