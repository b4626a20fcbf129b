//! Checks what `describe!` produces, and the rules that a test cluster takes from it.

use serde::{Deserialize, Serialize};

use crate::context::{self, CallerKind};
use crate::testing::{Client, Cluster};
use crate::{Index, Key, Table, Timer, ToKey, described, store};

#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    customer: String,
    #[serde(default)]
    cents: u64,
}

mod elsewhere {
    pub const HOLD: crate::Timer<Option<i8>> = crate::Timer::new("hold");
}

fn words(key: &(String, u64), order: &Order) -> Vec<String> {
    order.customer.split(' ').chain([key.0.as_str()]).map(str::to_owned).collect()
}

crate::describe! {
    /// Version 1 had only the customer.
    pub(crate) const ORDERS: Table<(String, u64), Order> = Table::new("orders")
        .version(2, |old| Order { customer: old.read(), cents: 7 })
        .indexed(&[&BY_CUSTOMER, &BY_WORD]);
    const BY_CUSTOMER: Index<(String, String), (String, u64), Order> =
        Index::on("orders.customer", &["$key.0", "customer"]).unique();
    const BY_WORD: Index<String, (String, u64), Order> = Index::many("orders.words", words).version(3);
    #[cfg(any())]
    const ABSENT: Table<u8, u8> = Table::new("orders");
    include elsewhere::HOLD;

    query catalog: anybody;
    /// Anybody with a name.
    ephemeral command move_: users;
    command refund_order: claim("role", "clerk", "owner");
    query mine: claim("tenant");
    command audit: admins;
    command sweep: host;
    #[cfg(any())]
    query absent: users;
    claims "plan", "a\"\\\n";
}

#[test]
fn the_description_has_the_documented_format() {
    let expected = r#"{
        "checks-imports": true,
        "tables": [{
            "name": "orders", "version": 2,
            "key": {"tuple": ["string", "u64"]},
            "row": {"record": [{"name": "customer", "type": "string"}, {"name": "cents", "type": "u64", "default": "80"}]},
            "indexes": [{
                "name": "orders.customer", "key": {"tuple": ["string", "string"]},
                "fields": ["$key.0", "customer"], "unique": true
            }],
            "computed-indexes": [{"name": "orders.words", "key": "string", "version": 3}]
        }],
        "timers": [{"name": "hold", "data": {"option": "s8"}}],
        "functions": [
            {"name": "catalog", "kind": "query", "callers": "anybody"},
            {"name": "move", "kind": "command", "callers": "users", "ephemeral": true},
            {"name": "refund-order", "kind": "command", "callers": {"claim": {"name": "role", "values": ["clerk", "owner"]}}},
            {"name": "mine", "kind": "query", "callers": {"claim": {"name": "tenant"}}},
            {"name": "audit", "kind": "command", "callers": "admins"},
            {"name": "sweep", "kind": "command", "callers": "host"}
        ],
        "claims": ["plan", "a\"\\\u000a"],
        "raw": false
    }"#;
    assert_eq!(DESCRIPTION.to_json(), expected.split_whitespace().collect::<String>());
}

#[test]
fn keys_describe_themselves() {
    #[derive(Clone, Copy)]
    enum State {
        Open,
        Closed,
    }
    crate::key!(
        enum State {
            Open,
            Closed,
        }
    );
    struct Seat {
        r#type: State,
        rest: (i16, bool, char, Option<Vec<u8>>, ()),
    }
    crate::key!(struct Seat { r#type, rest });
    struct Opaque;
    impl ToKey<Opaque> for Opaque {
        fn write(&self, _bytes: &mut Vec<u8>) {}
    }
    impl Key for Opaque {
        fn read(_bytes: &mut &[u8]) -> Option<Self> {
            Some(Self)
        }
    }
    crate::describe! {
        const SEATS: Table<(Seat, Opaque), ()> = Table::new("seats");
    }
    let key = r#""key": {"tuple": [{"record": [
        {"name": "type", "type": {"variant": [{"name": "Open"}, {"name": "Closed"}]}},
        {"name": "rest", "type": {"tuple": ["s16", "bool", "char", {"option": "bytes"}, "unit"]}}
    ]}, "any"]}"#;
    let json = DESCRIPTION.to_json();
    assert!(json.contains(&key.split_whitespace().collect::<String>()), "{json}");
}

#[test]
fn an_import_has_keys_and_timers_read() {
    crate::describe! {
        const NAMES: Table<char, ()> = Table::new("names");
        const RETRY: Timer<std::num::NonZeroU8> = Timer::new("retry");
    }
    let can_read = |name, value: Vec<u8>| std::panic::catch_unwind(|| DESCRIPTION.convert(name, &[value])).is_ok();

    let timers = [1_u8, 0].map(|data| can_read("\0zraft:timers\0retry", described::write(&data, &[]).unwrap()));
    assert_eq!(timers, [true, false]);
    let keys = [0x41_u32, 0xd800].map(|key| can_read("\0zraft:keys\0names", key.to_be_bytes().to_vec()));
    assert_eq!(keys, [true, false]);
}

#[test]
fn rows_of_any_version_are_converted_and_indexed() {
    let old = described::write(&"b a b", &[1]).unwrap();
    let current = described::write(&Order { customer: "b a b".to_owned(), cents: 7 }, &[2]).unwrap();
    assert_eq!(DESCRIPTION.convert("orders", &[old.clone(), current.clone()]), [current.clone(), current]);
    let key = b"t\0\0\0\0\0\0\0\0\0\x01".to_vec();
    assert_eq!(DESCRIPTION.index_keys("orders.words", &[(key, old)]), [[b"a\0\0", b"b\0\0", b"t\0\0"]]);
}

#[test]
#[should_panic(expected = "two tables or indexes are named 'stock'")]
fn an_included_index_cannot_have_the_name_of_a_table() {
    const INDEX: Index<u8, u8, u8> = Index::on("stock", &["$row"]);
    crate::describe! {
        const STOCK: Table<u8, u8> = Table::new("stock").indexed(&[&INDEX]);
    }
    let _ = DESCRIPTION.to_json();
}

#[test]
#[should_panic(expected = "two timers are named 'hold'")]
fn the_error_of_the_build_names_the_duplicate() {
    const TWICE: &[&[super::Declaration]] = &[&[elsewhere::HOLD.declaration()], &[], &[elsewhere::HOLD.declaration()]];
    let _ = super::Description::new(TWICE);
}

#[test]
#[should_panic(expected = "the index 'lost' belongs to no table")]
fn an_index_must_be_attached() {
    crate::describe! {
        const LOST: Index<u8, u8, u8> = Index::on("lost", &["$row"]);
    }
    let _ = DESCRIPTION.to_json();
}

#[test]
fn each_rule_admits_its_callers() {
    let allowed = |client: Client<'_>| {
        let functions = ["catalog", "move", "refund-order", "mine", "audit", "sweep"];
        functions.into_iter().filter(|function| client.may_call(function)).collect::<Vec<_>>().join(" ")
    };
    let mut cluster = Cluster::of(DESCRIPTION);
    assert_eq!(allowed(cluster.client()), "catalog");
    assert_eq!(allowed(cluster.client().user("ann").claim("role", "guest").claim("plan", "clerk")), "catalog move");
    let clerk = cluster.client().user("ann").claim("role", "guest").claim("role", "clerk");
    assert_eq!(allowed(clerk), "catalog move refund-order");
    assert_eq!(allowed(cluster.client().user("ann").claim("tenant", "").claim("tenant", "false")), "catalog move");
    assert_eq!(allowed(cluster.client().user("ann").claim("tenant", "acme")), "catalog move mine");
    assert_eq!(allowed(cluster.client().admin()), "catalog move refund-order mine audit");
    assert_eq!(allowed(cluster.client().admin().ephemeral()), "move");
}

#[test]
fn a_function_sees_its_caller() {
    let seen = || (context::caller(), context::user(), context::claim("plan"), context::claim("role"));
    let mut cluster = Cluster::of(DESCRIPTION).on_timer(|_, _| {
        assert_eq!(context::caller(), CallerKind::Host);
        ORDERS.put(("timer", 1), &Order { customer: String::new(), cents: 1 });
    });
    assert_eq!(cluster.query(seen), (CallerKind::Anonymous, None, vec![], vec![]));
    assert_eq!(cluster.client().admin().query(seen), (CallerKind::Administrator, None, vec![], vec![]));
    let user = cluster.client().user("ann").claim("plan", "a").claim("plan", "b").query(seen);
    assert_eq!(user, (CallerKind::User, Some("ann".to_owned()), vec!["a".to_owned(), "b".to_owned()], vec![]));
    cluster.run(|| elsewhere::HOLD.set(1, 0, &None));
    cluster.wait_ms(1);
    assert!(cluster.query(|| ORDERS.contains(("timer", 1))));
}

#[test]
fn what_is_not_described_aborts_a_call() {
    let abort = |description, function: fn()| {
        let call = || -> Result<(), ()> {
            function();
            Ok(())
        };
        Cluster::of(description).client().try_call(call).err().unwrap_or_default()
    };
    let (put, set) = (|| store::put(b"loose", b""), || Timer::new("other").set(1, 0, &()));
    assert!(abort(DESCRIPTION, put).contains("\"loose\" is in no table"));
    assert!(abort(DESCRIPTION, set).contains("'other/1' is of no kind"));
    assert!(abort(DESCRIPTION, || drop(context::claim("email"))).contains("does not name the claim 'email'"));
    let wrong_row = || Table::<(String, u64), u8>::new("orders").version(2, |_| 0).put(("a", 1), &1);
    assert!(abort(DESCRIPTION, wrong_row).contains("a row of the table 'orders' is no Record"));

    mod raw {
        crate::describe! { raw; }
    }
    assert_eq!([abort(raw::DESCRIPTION, put), abort(raw::DESCRIPTION, set)], ["", ""]);
    assert!(raw::DESCRIPTION.to_json().ends_with(r#""raw":true}"#));
}
