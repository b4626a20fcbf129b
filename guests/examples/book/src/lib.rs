//! An order book with cancel-on-disconnect and expiring orders. `docs/backends/tutorial.md` explains it.

use std::collections::BTreeMap;

use book_api::{Command, Question, Reply, Side, Trade};
use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, Encode, Json, Query, Readers, Timers, log};

/// This book searches its orders one by one, so it must stay small.
const MAX_ORDERS: usize = 1000;

/// One call of `due` removes at most this many orders. zraft calls it again for the rest.
const MAX_EXPIRED_PER_CALL: usize = 100;

/// The key for triggers. Every query watches it, and every change reports it.
const ORDERS: &str = "orders";

/// The stream in which the book publishes its trades.
const TRADES: &str = "trades";

#[derive(Default, Serialize, Deserialize)]
pub struct Book {
    /// By their IDs, so the oldest comes first.
    orders: BTreeMap<u64, Order>,
}

#[derive(Serialize, Deserialize)]
struct Order {
    owner: String,
    side: Side,
    price: u32,
    size: u32,
    /// The session with which the order ends.
    session: Option<u64>,
    until_ms: Option<u64>,
}

impl Order {
    /// A command can overtake the timer that removes an order, so it must ask this before it uses one.
    fn has_expired(&self, now_ms: u64) -> bool {
        self.until_ms.is_some_and(|until_ms| until_ms <= now_ms)
    }
}

impl Book {
    /// The ID and the price of the oldest order at the best price, among those that meet a condition.
    fn best(&self, side: Side, counts: impl Fn(&Order) -> bool) -> Option<(u64, u32)> {
        let orders = self.orders.iter().filter(|(_, order)| order.side == side && counts(order));
        let prices = orders.map(|(id, order)| (*id, order.price));
        prices.min_by_key(|(_, price)| if side == Side::Buy { u32::MAX - price } else { *price })
    }

    fn place(&mut self, mut order: Order, at: &mut Apply) -> Reply {
        let other_side = if order.side == Side::Buy { Side::Sell } else { Side::Buy };
        while let Some((id, price)) = self.best(other_side, |waiting| !waiting.has_expired(at.time_ms())) {
            let is_good_enough = if order.side == Side::Buy { price <= order.price } else { price >= order.price };
            if order.size == 0 || !is_good_enough {
                break;
            }

            let waiting = self.orders.get_mut(&id).expect("it was just found");
            let size = order.size.min(waiting.size);
            order.size -= size;
            waiting.size -= size;
            log!(Info, "{} trades {size} at {price} with {}", order.owner, waiting.owner);
            at.emit(TRADES, Json::encode(&Trade { price, size }).expect("a trade is two numbers"));
            if waiting.size == 0 {
                self.orders.remove(&id);
            }
        }

        let (id, left) = (at.index(), order.size);
        if left > 0 {
            self.orders.insert(id, order);
        }
        at.changed(ORDERS);
        Reply::Placed { id, left }
    }

    /// Removes the orders that meet a condition. Returns whether there were any.
    fn remove(&mut self, at: &mut Apply, is_over: impl Fn(u64, &Order) -> bool) -> bool {
        let before = self.orders.len();
        self.orders.retain(|id, order| !is_over(*id, order));
        if self.orders.len() < before {
            at.changed(ORDERS);
        }
        self.orders.len() < before
    }
}

impl Backend for Book {
    const VERSION: &'static str = "book 1";
    const STREAMS: &[(&str, Readers)] = &[(TRADES, Readers::Users)];
    type Codec = Json;
    type Command = Command;
    type Query = Question;
    type Reply = Reply;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self::default())
    }

    fn apply(&mut self, command: Command, at: &mut Apply) -> Result<Reply, String> {
        let owner = at.caller().into_user().ok_or("only users can trade")?;
        match command {
            Command::Place { .. } if self.orders.len() >= MAX_ORDERS => Err("the book is full".to_owned()),
            Command::Place { side, price, size, ttl_ms } => {
                let until_ms = ttl_ms.map(|ttl_ms| at.time_ms().saturating_add(ttl_ms));
                Ok(self.place(Order { owner, side, price, size, session: at.session(), until_ms }, at))
            }
            Command::Cancel(wanted) => {
                let now_ms = at.time_ms();
                let was_there =
                    self.remove(at, |id, order| id == wanted && order.owner == owner && !order.has_expired(now_ms));
                if was_there { Ok(Reply::Cancelled) } else { Err(format!("you have no order {wanted}")) }
            }
        }
    }

    fn query(&self, question: Question, at: &mut Query) -> Result<Reply, String> {
        at.watch(ORDERS);
        let price = |side| self.best(side, |_| true).map(|(_, price)| price);
        Ok(match question {
            Question::Top => Reply::Top { bid: price(Side::Buy), ask: price(Side::Sell) },
            Question::Mine => {
                let user = at.caller().into_user();
                let own = self.orders.iter().filter(|(_, order)| Some(&order.owner) == user.as_ref());
                Reply::Orders(own.map(|(id, _)| *id).collect())
            }
        })
    }

    fn expire_session(&mut self, session: u64, at: &mut Apply) {
        self.remove(at, |_, order| order.session == Some(session));
    }
}

impl Timers for Book {
    fn next_due_ms(&self) -> Option<u64> {
        self.orders.values().filter_map(|order| order.until_ms).min()
    }

    fn due(&mut self, at: &mut Apply) {
        let expired = self.orders.iter().filter(|(_, order)| order.has_expired(at.time_ms()));
        let ids: Vec<u64> = expired.map(|(id, _)| *id).take(MAX_EXPIRED_PER_CALL).collect();
        self.remove(at, |id, _| ids.contains(&id));
    }
}

zraft_backend::export!(Book, timers, streams);

#[test]
fn an_order_ends_with_its_session_or_at_its_time() {
    use zraft_backend::Caller;
    use zraft_backend::testing::Cluster;

    let order = |side, price, ttl_ms| Command::Place { side, price, size: 10, ttl_ms };
    let mut cluster = Cluster::<Book>::start(b"").unwrap().with_timers();
    let session = cluster.act_as(Caller::user("ann")).open_session();
    cluster.write_ephemeral(session, &order(Side::Sell, 101, None)).unwrap();
    cluster.write(&order(Side::Sell, 102, Some(500))).unwrap();

    let (top, trigger) = cluster.watch(&Question::Top);
    assert_eq!(top, Ok(Reply::Top { bid: None, ask: Some(101) }));
    cluster.end_session(session);
    assert!(cluster.has_fired(trigger));

    // The time passes, but the timer has not run yet.
    cluster.skip_ms(500);
    let placed = cluster.act_as(Caller::user("bob")).write(&order(Side::Buy, 102, None));
    assert!(matches!(placed, Ok(Reply::Placed { left: 10, .. })));
    cluster.wait_ms(0);
    assert_eq!(cluster.query(&Question::Top), Ok(Reply::Top { bid: Some(102), ask: None }));
    cluster.check();
}

#[test]
fn trades_are_published_at_the_prices_of_the_waiting_orders() {
    let mut cluster = zraft_backend::testing::Cluster::<Book>::start(b"").unwrap();
    cluster.act_as(zraft_backend::Caller::user("ann"));
    for (side, price, size) in [(Side::Sell, 102, 5), (Side::Sell, 101, 3), (Side::Buy, 105, 4)] {
        cluster.write(&Command::Place { side, price, size, ttl_ms: None }).unwrap();
    }
    assert_eq!(cluster.events(TRADES), [br#"{"price":101,"size":3}"#, br#"{"price":102,"size":1}"#]);
}
