//! Checks that the compiler reports each mistake with typed calls in the author's own line, and names it.

use std::process::Command;

use serde_json::Value;

use crate::root;

const RIGHT: &str = r#"
use zraft_backend::{Backend, Ephemeral, Query, Session, api};

struct Plain;
type Counted = Result<usize, String>;

#[api]
pub trait Room {
    fn join(&mut self, name: String, session: Session);
    fn count(&self, at: &mut Query) -> usize;
}

#[derive(Backend, Default, serde::Serialize, serde::Deserialize)]
#[backend(api = RoomApi, version = "room 1")]
struct State {
    names: Ephemeral<String, ()>,
}

impl Room for State {
    fn join(&mut self, name: String, session: Session) { self.names.insert(session, name, ()); }
    fn count(&self, _: &mut Query) -> usize { self.names.len() }
}

async fn client(room: zraft::Cluster<RoomApi>, session: zraft::ClusterSession<RoomApi>) -> zraft::Result<usize> {
    session.call(join("ann".into())).await?;
    room.follow(count());
    room.call(count()).await
}

fn main() {}
"#;

/// What is replaced and by what, the line that must be blamed, and the words.
const MISTAKES: [[&str; 4]; 10] = [
    ["fn count(&self, _: &mut Query) -> usize { self.names.len() }", "", "impl Room for State", "missing: `count`"],
    ["usize { self.names.len() }", "bool { true }", "bool { true }", "expected `usize`, found `bool`"],
    [
        "name: String, session: Session);",
        "name: Plain, session: Session);",
        "name: Plain",
        "`Plain: serde::Deserialize",
    ],
    ["-> usize;", "-> Plain;", "-> Plain", "`Plain: serde::Serialize`"],
    ["-> usize;", "-> Counted;", "-> Counted", "instead of an alias"],
    ["count(&self, at:", "count(&mut self, at:", "count(&mut self", "a query must change nothing"],
    ["count(&self, _:", "count(&mut self, _:", "count(&mut self", "types differ in mutability"],
    ["session.call(join", "room.call(join", "room.call(join", "an ephemeral call can only be sent in a session"],
    ["follow(count())", "follow(join(String::new()))", "follow(join", "only a query can be followed"],
    ["names: Ephemeral<String, ()>", "names: Vec<String>", "api = RoomApi", "nothing removes their data"],
];

#[test]
fn mistakes_are_named_in_the_authors_own_line() {
    let dir = tempfile::tempdir().unwrap();
    let manifest = format!(
        "[package]\nname = 'mistakes'\nedition = '2024'\n[workspace]\n[dependencies]\nserde = '1'\n\
         tokio = {{ version = '1', features = ['macros', 'rt'] }}\n\
         zraft = {{ path = '{0}', default-features = false, features = ['client'] }}\n\
         zraft-backend = {{ path = '{0}/guests/sdks/backend', features = ['calls'] }}\n",
        root().display()
    );
    std::fs::write(dir.path().join("Cargo.toml"), manifest).unwrap();
    std::fs::create_dir(dir.path().join("src")).unwrap();

    let errors_of = |source: &str| {
        std::fs::write(dir.path().join("src/main.rs"), source).unwrap();
        let mut cargo = Command::new("cargo");
        cargo.args(["build", "--message-format=json"]).env("CARGO_TARGET_DIR", root().join("guests/target/docs"));
        let output = cargo.current_dir(dir.path()).output().unwrap();
        let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().map(Result::unwrap);
        let errors: Vec<_> = messages.map(|mut it| it["message"].take()).filter(|it| it["level"] == "error").collect();
        assert_eq!(errors.is_empty(), output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        errors.iter().filter_map(|error| error["rendered"].as_str()).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(errors_of(RIGHT), [""; 0]);

    for [right, wrong, line, words] in MISTAKES {
        assert_eq!(RIGHT.matches(right).count(), 1, "{right}");
        let source = RIGHT.replace(right, wrong);
        let place = format!("--> src/main.rs:{}:", source.lines().position(|it| it.contains(line)).unwrap() + 1);
        let errors = errors_of(&source);
        let is_wanted =
            |error: &String| error.lines().nth(1).is_some_and(|it| it.contains(&place)) && error.contains(words);
        assert!(errors.iter().any(is_wanted), "no error in `{line}` says {words}:\n{}", errors.concat());
    }
}
