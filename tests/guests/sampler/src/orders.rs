//! A table with every kind of index, and the load that tests of upgrades put on it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zraft_service::{Index, Key, Table};

/// A shop and an ID.
pub(crate) type OrderKey = (String, u32);

pub(crate) const ORDERS: Table<OrderKey, Order> =
    Table::new("orders").indexed(&[&BY_CUSTOMER, &BY_PLACE, &BY_COUPON, &BY_STATE, &BY_WORD]);
pub(crate) const BY_CUSTOMER: Index<String, OrderKey, Order> = Index::on("orders.customer", &["customer"]);
pub(crate) const BY_PLACE: Index<(String, String, i32), OrderKey, Order> =
    Index::on("orders.place", &["$key.0", "ship_to.city_name", "total_cents"]);
pub(crate) const BY_COUPON: Index<Option<String>, OrderKey, Order> = Index::on("orders.coupon", &["coupon"]).unique();
const BY_STATE: Index<State, OrderKey, Order> = Index::on("orders.state", &["state"]);
pub(crate) const BY_WORD: Index<String, OrderKey, Order> = Index::many("orders.words", |_, order| words(order));
/// How often each order of the load was settled.
pub(crate) const MARKS: Table<u32, u32> = Table::new("marks");

pub(crate) const LOAD_SHOP: &str = "load";

#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    customer: String,
    ship_to: Address,
    #[serde(default = "default_cents")]
    total_cents: i32,
    coupon: Option<String>,
    state: State,
    pub(crate) note: String,
}

#[derive(Serialize, Deserialize)]
struct Address {
    city_name: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum State {
    Open,
    FullySettled,
}
zraft_service::key!(
    enum State {
        Open,
        FullySettled,
    }
);

impl Order {
    pub(crate) fn new(customer: String, city: String, total_cents: i32, coupon: Option<String>, note: String) -> Self {
        Self { customer, ship_to: Address { city_name: city }, total_cents, coupon, state: State::Open, note }
    }

    pub(crate) fn of_load(id: u32) -> Self {
        let (customer, city) = (format!("customer{}", id % 10), format!("city{}", id % 3));
        let coupon = id.is_multiple_of(2).then(|| format!("coupon{id}"));
        Self::new(customer, city, (id % 1000) as i32, coupon, format!("batch{} due", id % 7))
    }

    pub(crate) fn line(&self) -> String {
        let state = if self.state == State::Open { "open" } else { "settled" };
        let coupon = self.coupon.as_deref().unwrap_or("-");
        format!("{} {} {} {coupon} {state}: {}", self.customer, self.ship_to.city_name, self.total_cents, self.note)
    }
}

pub(crate) fn settle(id: u32) {
    ORDERS.update((LOAD_SHOP, id), |order| {
        order.state = State::FullySettled;
        order.note = format!("batch{} paid", id % 7);
    });
    MARKS.put(id, &(MARKS.get(id).unwrap_or(0) + 1));
}

pub(crate) fn audit() -> Result<Vec<String>, String> {
    let orders: Vec<_> = ORDERS.iter().collect();
    check("customer", BY_CUSTOMER, &orders, |_, order| vec![order.customer.clone()])?;
    check("place", BY_PLACE, &orders, |(shop, _), order| {
        vec![(shop.clone(), order.ship_to.city_name.clone(), order.total_cents)]
    })?;
    check("coupon", BY_COUPON, &orders, |_, order| vec![order.coupon.clone()])?;
    check("state", BY_STATE, &orders, |_, order| vec![order.state])?;
    check("words", BY_WORD, &orders, |_, order| words(order))?;
    let settled = orders.iter().filter(|(_, order)| order.state == State::FullySettled);
    let marks: BTreeMap<_, _> = settled.map(|((_, id), _)| (*id, 1)).collect();
    if marks != MARKS.iter().collect() {
        return Err("the marks differ".to_owned());
    }
    Ok(vec![format!("orders={}", orders.len()), format!("settled={}", marks.len())])
}

/// Fails unless the index has exactly the entries that `keys` gives the orders.
fn check<I: Key + Ord>(
    name: &str,
    index: Index<I, OrderKey, Order>,
    orders: &[(OrderKey, Order)],
    keys: fn(&OrderKey, &Order) -> Vec<I>,
) -> Result<(), String> {
    let mut expected = BTreeSet::new();
    for (key, order) in orders {
        expected.extend(keys(key, order).into_iter().map(|index_key| (index_key, key.clone())));
    }
    if expected == index.iter().collect() { Ok(()) } else { Err(format!("the index {name} differs")) }
}

/// A word that occurs twice is returned twice.
fn words(order: &Order) -> Vec<String> {
    order.note.split(' ').filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn default_cents() -> i32 {
    500
}
