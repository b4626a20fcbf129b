use zraft_backend::testing::Cluster;

use super::*;

fn with_two_accounts() -> Cluster<Accounts> {
    let mut cluster = Cluster::start(b"").unwrap();
    cluster.write(&Command::new(Action::Fill { accounts: 2, note_bytes: 10 })).unwrap();
    cluster
}

#[test]
fn an_id_counts_each_time_that_it_is_applied() {
    let mut cluster = with_two_accounts();
    for id in [1, 2, 2, 4, 5] {
        cluster.write(&Command::new(Action::Transfer { from: 0, to: 1, amount: 1 }).with_id(id)).unwrap();
    }

    let page = cluster.query(&api::Query::new(View::Applied { from: 2, limit: 2 }));
    assert_eq!(page, Ok(Reply::Applied([(2, 2), (4, 1)].into())));
    cluster.check();
    cluster.check_queries();
}

#[test]
fn a_refused_command_changes_nothing() {
    let mut cluster = with_two_accounts();
    cluster.set_memory_budget(1 << 20);
    let before = format!("{:?}", cluster.state());

    for action in [
        Action::Transfer { from: 0, to: 1, amount: OPENING_BALANCE + 1 },
        Action::Transfer { from: 0, to: 2, amount: 1 },
        Action::Fill { accounts: 1000, note_bytes: 1000 },
        Action::Edit { account: 0, note: "x".repeat(500_000), rate: None },
        Action::SignIn("ann".to_owned()),
    ] {
        cluster.write(&Command::new(action).with_id(1)).unwrap_err();
        assert_eq!(format!("{:?}", cluster.state()), before);
    }
}
