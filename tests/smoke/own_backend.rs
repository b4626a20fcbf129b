//! Tests a backend as users write it, through `zraft::connect`.

use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, ErrorKind, JsonApi, Result};
use zraft_test_support::accounts::{
    ACCOUNTS, ACCOUNTS_UNKNOWN, Action, Command, OPENING_BALANCE, Query, Reply, View, applied,
};

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime};

type Accounts = Cluster<JsonApi<Command, Query, Reply>>;

#[test]
fn the_usual_build_serves_and_prints() {
    let nodes = serve(ACCOUNTS);
    nodes.until_logged(0, "there are 100 accounts");
}

#[test]
fn the_build_without_wasi_serves() {
    serve(ACCOUNTS_UNKNOWN);
}

fn serve(component: &'static [u8]) -> Nodes {
    let nodes = Nodes::start(3);
    nodes.provide_compiled(component);

    let scenario = async {
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin"))?;
        let zraft = zraft::connect(nodes.address_list(), credentials).await?.with_timeout(MAX_WAIT);
        let accounts: Accounts = zraft.create("accounts", component).await?;
        accounts.write(&Command::new(Action::Fill { accounts: 100, note_bytes: 50 })).await?;

        a_transfer_fires_a_trigger(&accounts).await?;
        ephemeral_data_ends_with_its_session(&accounts).await?;
        a_float_arrives_unchanged(&accounts).await?;
        a_failed_call_changes_nothing(&accounts).await
    };
    runtime().block_on(async { tokio::time::timeout(MAX_WORK, Box::pin(scenario)).await }).unwrap().unwrap();

    nodes.until_equal("accounts");
    nodes
}

async fn a_transfer_fires_a_trigger(accounts: &Accounts) -> Result<()> {
    let payee = Query::new(View::Balance(99)).with_rounds(1000);
    let (before, trigger) = accounts.watch(&payee).await?;
    assert_eq!(before, Reply::Balance(OPENING_BALANCE));

    let transfer = Command::new(Action::Transfer { from: 0, to: 99, amount: 5 }).with_rounds(1000);
    assert_eq!(accounts.write(&transfer).await?, Reply::Balance(OPENING_BALANCE - 5));
    let reason = trigger.await;
    assert_eq!(accounts.read(&payee).await?, Reply::Balance(OPENING_BALANCE + 5), "{reason}");
    Ok(())
}

async fn ephemeral_data_ends_with_its_session(accounts: &Accounts) -> Result<()> {
    let session = accounts.session(MAX_WAIT).await?;
    session.write_ephemeral(&Command::new(Action::SignIn("ann".to_owned()))).await?;
    let mut online = accounts.follow(&Query::new(View::Online));
    assert_eq!(online.next().await.unwrap()?, Reply::Online(["ann".to_owned()].into()));

    session.close().await?;
    assert_eq!(online.next().await.unwrap()?, Reply::Online([].into()));
    Ok(())
}

async fn a_float_arrives_unchanged(accounts: &Accounts) -> Result<()> {
    let rate = Some(945.270_695_553_922_3);
    accounts.write(&Command::new(Action::Edit { account: 1, note: String::new(), rate })).await?;

    let reply = accounts.read(&Query::new(View::Account(1))).await?;
    assert!(matches!(&reply, Reply::Account(account) if account.rate == rate), "{reply:?}");
    Ok(())
}

async fn a_failed_call_changes_nothing(accounts: &Accounts) -> Result<()> {
    accounts.write(&Command::new(Action::Nothing).with_id(1)).await?;
    for (action, kind, reason) in [
        (Action::Transfer { from: 0, to: 1, amount: u64::MAX }, ErrorKind::Refused, "has less than"),
        (Action::Panic, ErrorKind::Crashed, "asked for a panic"),
        (Action::ReplyUnencodably, ErrorKind::Crashed, "cannot be encoded"),
    ] {
        let error = accounts.write(&Command::new(action).with_id(2)).await.unwrap_err();
        assert_eq!((error.kind(), error.may_be_applied()), (kind, false), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(accounts.read(&Query::new(View::Panic)).await.unwrap_err().kind(), ErrorKind::Crashed);

    assert_eq!(applied(async |query| accounts.read(&query).await).await?, [(1, 1)].into());
    Ok(())
}
