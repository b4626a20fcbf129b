//! Checks indexes on fields against computed indexes with the same keys.

use serde::{Deserialize, Serialize};

use crate::testing::Cluster;
use crate::{Index, Lifetime, Table};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Plan {
    Free,
    Paid,
}
crate::key!(
    enum Plan {
        Free,
        Paid,
    }
);

#[derive(Clone, Debug, PartialEq)]
struct Id {
    tenant: i8,
    number: u16,
}
crate::key!(struct Id { tenant, number });

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct User {
    email: Option<String>,
    account: Account,
    photo: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Account {
    plan: Plan,
    balance: i32,
}

type Mixed = (i8, Plan, i64, Vec<u8>, Option<String>);

crate::describe! {
    const USERS: Table<Id, User> = Table::new("users").indexed(&[&BY_EMAIL, &ON_FIELDS, &COMPUTED]);
    const BY_EMAIL: Index<(i8, Option<String>), Id, User> = Index::on("email", &["$key.tenant", "email"]).unique();
    const ON_FIELDS: Index<Mixed, Id, User> =
        Index::on("fields", &["$key.tenant", "account.plan", "account.balance", "photo", "email"]);
    const COMPUTED: Index<Mixed, Id, User> = Index::new("computed", |id, user| {
        (id.tenant, user.account.plan, user.account.balance.into(), user.photo.clone(), user.email.clone())
    });

    const LEVELS: Table<u8, u8> = Table::new("levels").indexed(&[&BY_LEVEL]);
    const BY_LEVEL: Index<u8, u8, u8> = Index::on("level", &["$row"]);
}

fn user(email: Option<&str>) -> User {
    User { email: email.map(str::to_owned), account: Account { plan: Plan::Free, balance: 0 }, photo: Vec::new() }
}

#[test]
fn both_kinds_of_index_agree_after_writes_and_expiries() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let mut most = 0;
    for step in 0..300_u32 {
        let [a, b, c, d] = step.wrapping_mul(0x9e37_79b9).to_be_bytes();
        let id = Id { tenant: (a % 3).cast_signed() - 1, number: u16::from(b % 20) };
        let account = Account { plan: [Plan::Free, Plan::Paid][usize::from(c % 2)], balance: i32::from(c) - 99 };
        let row = User { email: (d > 99).then(|| step.to_string()), account, photo: vec![d, 0, 200, 201] };
        let until = Lifetime::Until(cluster.now_ms() + 20);
        cluster.run(|| match step % 5 {
            0 => USERS.remove(&id),
            1 => assert!(USERS.put_for(&id, &row, until)),
            2 => drop(USERS.update(&id, |user| user.account.balance -= 7)),
            _ => USERS.put(&id, &row),
        });
        cluster.wait_ms(1);
        cluster.query(|| {
            assert!(ON_FIELDS.iter().eq(COMPUTED.iter()));
            assert!(USERS.ordered_by(&ON_FIELDS).rev().eq(USERS.ordered_by(&COMPUTED).rev()));
            assert!(USERS.by_prefix(&ON_FIELDS, (-1, Plan::Paid)).eq(USERS.by_prefix(&COMPUTED, (-1, Plan::Paid))));
            assert_eq!(ON_FIELDS.prefix((0,)).count(), USERS.iter().filter(|(id, _)| id.tenant == 0).count());
            most = most.max(ON_FIELDS.iter().count());
        });
    }
    assert!(most > 16, "some scans take several pages");
    cluster.run(|| USERS.clear());
    assert_eq!(cluster.query(|| ON_FIELDS.iter().count()), 0);
}

#[test]
fn a_unique_index_aborts_a_call_with_a_duplicate() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let mut put = |tenant, number, email| {
        let put = || -> Result<(), ()> {
            USERS.put(Id { tenant, number }, &user(email));
            Ok(())
        };
        cluster.client().try_call(put).err()
    };
    assert_eq!(put(1, 1, Some("a")), None);
    assert_eq!(put(1, 1, Some("a")), None, "a row does not conflict with itself");
    assert_eq!(put(2, 2, Some("a")), None, "another tenant");
    assert_eq!((put(1, 3, None), put(1, 4, None)), (None, None), "rows without a value are exempt");
    assert!(put(1, 3, Some("a")).unwrap().contains("unique index 'email'"));
    assert_eq!((put(1, 1, Some("b")), put(1, 4, Some("a"))), (None, None), "the key is free again");
    let find = |email| USERS.find(&BY_EMAIL, (1, Some(email))).map(|(id, _)| id.number);
    assert_eq!(cluster.query(|| [find("a"), find("b"), find("c")]), [Some(4), Some(1), None]);
}

#[test]
fn try_put_fails_exactly_where_put_aborts() {
    let mut cluster = Cluster::of(DESCRIPTION);
    let mut duplicates = 0;
    for step in 0..200_u32 {
        let [a, b, c, _] = step.wrapping_mul(0x9e37_79b9).to_be_bytes();
        let id = Id { tenant: (a % 2).cast_signed(), number: u16::from(b % 5) };
        let row = user([None, Some("a"), Some("ab"), Some("")][usize::from(c % 4)]);
        let (before, other) = cluster.query(|| (USERS.get(&id), USERS.find(&BY_EMAIL, (id.tenant, &row.email))));

        let outcome = cluster.run(|| USERS.try_put(&id, &row));
        assert_eq!(cluster.query(|| USERS.get(&id)), if outcome.is_ok() { Some(row.clone()) } else { before });
        let until = Lifetime::Until(cluster.now_ms() + 20);
        let put = cluster.client().try_call(|| Ok::<_, ()>(USERS.put_for(&id, &row, until)));
        assert_eq!(put.is_ok(), outcome.is_ok());
        if let Err(duplicate) = outcome {
            assert_eq!((duplicate.index, duplicate.key), ("email", other.unwrap().0));
            duplicates += 1;
        }
        cluster.wait_ms(1);
    }
    assert!(duplicates > 10);
}

#[test]
fn try_put_knows_the_default_of_a_field_that_is_not_written() {
    #[derive(Serialize, Deserialize)]
    struct Desk {
        #[serde(default, skip_serializing_if = "String::is_empty")]
        room: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        number: Option<u8>,
    }
    struct Place {
        room: String,
        number: Option<u8>,
    }
    crate::key!(struct Place { room, number });
    crate::describe! {
        const DESKS: Table<u8, Desk> = Table::new("desks").indexed(&[&BY_PLACE]);
        const BY_PLACE: Index<Place, u8, Desk> = Index::on("place", &["room", "number"]).unique();
    }

    let put = |id, number| DESKS.try_put(id, &Desk { room: String::new(), number }).map_err(|other| other.key);
    let outcomes = Cluster::of(DESCRIPTION).run(|| [put(1, None), put(2, None), put(3, Some(0)), put(4, Some(0))]);
    assert_eq!(outcomes, [Ok(()), Ok(()), Ok(()), Err(3)]);
}

#[test]
fn a_missing_value_finds_no_row_in_a_unique_index() {
    Cluster::of(DESCRIPTION).run(|| {
        USERS.put(Id { tenant: 1, number: 1 }, &user(None));
        assert_eq!(USERS.find(&BY_EMAIL, (1, None::<&str>)), None);
        assert_eq!(USERS.by(&BY_EMAIL, (1, None::<&str>)).count(), 1);
        assert!(USERS.find(&ON_FIELDS, (1, Plan::Free, 0, b"", None::<&str>)).is_some(), "this index is not unique");
    });
}

#[test]
fn ranges_end_at_the_largest_key() {
    use std::ops::Bound::{Excluded, Unbounded};
    let mut cluster = Cluster::of(DESCRIPTION);
    cluster.run(|| [0, 254, 255].into_iter().for_each(|level| LEVELS.put(level, &level)));
    cluster.query(|| {
        assert!(BY_LEVEL.keys(255).eq([255]));
        assert!(LEVELS.by_range(&BY_LEVEL, 1..=255).eq([(254, 254), (255, 255)]));
        assert_eq!(BY_LEVEL.range::<u8>((Excluded(255), Unbounded)).count(), 0);
    });
}

#[test]
fn a_table_does_not_read_the_old_row_for_an_index_on_fields() {
    const UNREADABLE: Table<u8, String> = Table::new("levels");
    let mut cluster = Cluster::new();
    cluster.run(|| (1..3).for_each(|key| UNREADABLE.put(key, &String::new())));
    cluster.run(|| (LEVELS.put(1, &1), LEVELS.remove(2)));
    assert!(cluster.query(|| LEVELS.iter().eq([(1, 1)])));
}

#[test]
fn a_lookup_skips_entries_of_an_earlier_function() {
    const OLD: Index<u8, u8, u8> = Index::new("index", |_, row| *row);
    const NEW: Index<u8, u8, u8> = Index::new("index", |_, row| row + 1);
    const BEFORE: Table<u8, u8> = Table::new("table").indexed(&[&OLD]);
    const AFTER: Table<u8, u8> = Table::new("table").indexed(&[&NEW]);
    let mut cluster = Cluster::new();
    cluster.run(|| (BEFORE.put(1, &5), AFTER.put(2, &4), BEFORE.put(3, &5)));
    cluster.query(|| {
        assert!(AFTER.by(&NEW, 5).eq([(2, 4)]) && AFTER.by(&NEW, 5).rev().eq([(2, 4)]));
        assert_eq!(AFTER.by(&NEW, 5).page(None, 1).unwrap().items, [(2, 4)]);
    });
}

#[test]
#[should_panic(expected = "the index 'typo' is on 'account.plam', which is no described field")]
fn an_index_needs_its_field() {
    crate::describe! {
        const USERS: Table<u8, User> = Table::new("users").indexed(&[&TYPO]);
        const TYPO: Index<Plan, u8, User> = Index::on("typo", &["account.plam"]);
    }
    let _ = Cluster::of(DESCRIPTION);
}

#[test]
#[should_panic(expected = "has Signed(16) for the field 'account.balance', which is Signed(32)")]
fn an_index_key_cannot_be_narrower_than_its_field() {
    crate::describe! {
        const USERS: Table<u8, User> = Table::new("users").indexed(&[&NARROW]);
        const NARROW: Index<i16, u8, User> = Index::on("narrow", &["account.balance"]);
    }
    let _ = Cluster::of(DESCRIPTION);
}
