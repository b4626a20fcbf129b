//! Provokes the errors of writes, and compares what each says about its command with the backend's state.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use zraft::access::{Access, AccessList, Claims};
use zraft::client::Json;
use zraft::protocol::MAX_DATA_BYTES;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, ClusterSession, Error, ErrorKind, JsonApi, Zraft};
use zraft_test_support::accounts::{ACCOUNTS, ACCOUNTS_0_4_0, Action, Command, Query, Reply, applied};

use crate::api::Api;
use crate::harness::{MAX_WORK, Nodes, runtime};

type Accounts = JsonApi<Command, Query, Reply>;

/// The ways to write through the handles of `zraft::connect`.
#[derive(Clone, Copy, Debug)]
enum Route {
    Write,
    WriteOnce,
    Session,
    Ephemeral,
}

const ROUTES: [Route; 4] = [Route::Write, Route::WriteOnce, Route::Session, Route::Ephemeral];

/// A cluster with a session. Its API can differ from the backend's.
struct Writer<A> {
    cluster: Cluster<A>,
    session: ClusterSession<A>,
}

impl<C: serde::Serialize, R: DeserializeOwned> Writer<JsonApi<C, Query, R>> {
    /// Retries, because a short timeout can be too short for a busy machine.
    async fn open(zraft: &Zraft, name: &str) -> Self {
        let attempt = async || -> zraft::Result<Self> {
            let cluster = zraft.cluster(name).await?;
            Ok(Self { session: cluster.session(MAX_WORK).await?, cluster })
        };
        let began = Instant::now();
        loop {
            match attempt().await {
                Ok(writer) => return writer,
                Err(error) => assert!(began.elapsed() < MAX_WORK, "{error}"),
            }
        }
    }

    /// Sends a command that must fail. Returns the ID that it had, and the error.
    async fn fail(&self, route: Route, command: impl Fn(u64) -> C) -> (u64, Error) {
        let id = new_id();
        let command = &command(id);
        let result = match route {
            Route::Write => self.cluster.write(command).await,
            Route::WriteOnce => self.cluster.write_once(&id.to_string(), command).await,
            Route::Session => self.session.write(command).await,
            Route::Ephemeral => self.session.write_ephemeral(command).await,
        };
        (id, result.err().unwrap_or_else(|| panic!("{route:?} has succeeded")))
    }

    /// Checks that a command fails with this kind on every route, and says exactly whether it was applied.
    async fn check(&self, state: &Cluster<Accounts>, command: impl Fn(u64) -> C, kind: ErrorKind, times: u32) {
        for route in ROUTES {
            let (id, error) = self.fail(route, &command).await;
            let outcome = (error.kind(), error.may_be_applied(), times_applied(state, id).await);
            assert_eq!(outcome, (kind, times > 0, times), "{route:?}: {error}");
        }
    }
}

fn new_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn doing(action: Action) -> impl Fn(u64) -> Command {
    move |id| Command::new(action.clone()).with_id(id)
}

fn edit(note_bytes: usize, rate: f64) -> Action {
    Action::Edit { account: 0, note: "x".repeat(note_bytes), rate: Some(rate) }
}

async fn times_applied(state: &Cluster<Accounts>, id: u64) -> u32 {
    let all = applied(|query| async move { state.read(&query).await }).await.unwrap();
    all.get(&id).copied().unwrap_or(0)
}

async fn connect(nodes: &Nodes) -> Zraft {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    zraft::connect(nodes.address_list(), credentials).await.unwrap().with_timeout(MAX_WORK).with_replicas(1)
}

/// Creates the cluster `accounts` with one account.
async fn create(nodes: &Nodes, build: &'static [u8], default: Access) -> (Zraft, Cluster<Accounts>) {
    nodes.provide_compiled(build);
    let zraft = connect(nodes).await;
    let access = AccessList { default: Some(default), ..AccessList::default() };
    let state = zraft.create::<Accounts>("accounts", build).access(access).await.unwrap();
    state.write(&Command::new(Action::Fill { accounts: 1, note_bytes: 0 })).await.unwrap();
    (zraft, state)
}

#[test]
fn each_failed_write_says_whether_it_was_applied() {
    let nodes = Nodes::start(1);
    runtime().block_on(async {
        let (zraft, state) = &create(&nodes, ACCOUNTS, Access::Read).await;
        let writer = Writer::<Accounts>::open(zraft, "accounts").await;
        for (action, kind) in [
            (Action::Transfer { from: 0, to: 1, amount: 1 }, ErrorKind::Refused),
            (Action::Panic, ErrorKind::Crashed),
            (Action::ReplyUnencodably, ErrorKind::Crashed),
            (edit(0, f64::NAN), ErrorKind::InvalidInput),
            (edit(0, f64::INFINITY), ErrorKind::InvalidInput),
            (edit(MAX_DATA_BYTES, 0.0), ErrorKind::InvalidInput),
        ] {
            writer.check(state, doing(action), kind, 0).await;
        }

        let other_commands = Writer::<JsonApi<Value, Query, Reply>>::open(zraft, "accounts").await;
        other_commands.check(state, |id| json!({ "action": "unheard_of", "id": id }), ErrorKind::WrongApi, 0).await;
        let other_replies = Writer::<JsonApi<Command, Query, bool>>::open(zraft, "accounts").await;
        other_replies.check(state, doing(Action::Nothing), ErrorKind::WrongApi, 1).await;

        let ann = Zraft::new(zraft.client().as_user("ann", Claims::default()), zraft.nodes().clone());
        let reader = Writer::<Accounts>::open(&ann.with_timeout(MAX_WORK), "accounts").await;
        reader.check(state, doing(Action::Nothing), ErrorKind::Denied, 0).await;

        writer.session.close().await.unwrap();
        let (id, ended) = writer.fail(Route::Session, doing(Action::Nothing)).await;
        assert_eq!((ended.kind(), ended.may_be_applied()), (ErrorKind::SessionEnded, false));
        let invalid = state.write_once("", &doing(Action::Nothing)(id)).await.unwrap_err();
        assert_eq!((invalid.kind(), invalid.may_be_applied()), (ErrorKind::InvalidInput, false));
        assert_eq!(times_applied(state, id).await, 0);
    });
}

#[test]
fn a_write_to_a_frozen_node_is_applied_only_if_its_error_allows_that() {
    let nodes = Nodes::start(1);
    runtime().block_on(async {
        let (zraft, state) = create(&nodes, ACCOUNTS, Access::Write).await;
        let hasty = Writer::<Accounts>::open(&zraft.with_timeout(Duration::from_secs(2)), "accounts").await;

        nodes.pause(0);
        let failures = ROUTES.map(|route| hasty.fail(route, doing(Action::Nothing)));
        let failures = futures_util::future::join_all(failures).await;
        nodes.resume(0);

        // Closing waits for the writes that the session has kept.
        let began = Instant::now();
        while let Err(error) = hasty.session.close().await {
            assert!(error.may_be_applied() && began.elapsed() < MAX_WORK, "{error}");
        }
        for (route, (id, error)) in ROUTES.into_iter().zip(failures) {
            let times = times_applied(&state, id).await;
            assert_eq!(error.kind(), if error.may_be_applied() { ErrorKind::Unknown } else { ErrorKind::Unavailable });
            assert!(times <= u32::from(error.may_be_applied()), "{route:?} was applied {times} times: {error}");
        }
    });
}

#[test]
fn every_client_doubts_a_reply_that_an_old_build_cannot_encode_and_a_retry_with_other_bytes() {
    let api = Api::start(1, "");
    let authorization = format!("authorization: Bearer {}\r\n", api.token("ann"));
    let peer = api.nodes.peers("accounts")[0].to_string();
    let encode = |command: &Command| <Json as zraft::client::Codec>::encode(command).unwrap();
    let post = |headers, command: &Command| {
        let answer = api.send_as(&authorization, "POST /v1/accounts/write", headers, &encode(command));
        (answer.status, answer.json()["applied"].clone())
    };
    let run = |options: &[&str], command: &Command| {
        let command = String::from_utf8(encode(command)).unwrap();
        api.nodes.run_err(3, &[&["write", &peer, &command], options].concat())
    };

    runtime().block_on(async {
        let (zraft, state) = &create(&api.nodes, ACCOUNTS_0_4_0, Access::Write).await;
        let writer = Writer::<Accounts>::open(zraft, "accounts").await;
        writer.check(state, doing(Action::ReplyUnencodably), ErrorKind::Other, 1).await;

        let id = new_id();
        let unencodable = doing(Action::ReplyUnencodably)(id);
        assert!(run(&[], &unencodable).contains("do not send it again"));
        assert_eq!(post("", &unencodable), (502, json!("maybe")));
        assert_eq!(times_applied(state, id).await, 2);

        // The retry means the same as the first attempt.
        let id = new_id();
        let first = doing(Action::Nothing)(id);
        let retry = first.clone().with_rounds(1);
        state.write_once("order", &first).await.unwrap();
        let error = state.write_once("order", &retry).await.unwrap_err();
        assert_eq!((error.kind(), error.may_be_applied()), (ErrorKind::InvalidInput, true));
        for advice in [error.to_string(), run(&["--request-id", "order"], &retry)] {
            assert!(advice.contains("read the state before you use a new ID"), "{advice}");
        }
        assert_eq!(times_applied(state, id).await, 1);
    });
}
