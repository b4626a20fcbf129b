//! An order book with cancel-on-disconnect and expiring orders. `docs/backends/tutorial.md` explains it.

use std::collections::BTreeMap;

use book_api::{Book, BookApi, Placed, Side, Top, Trade};
use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, Encode, Json, Query, Readers, Session, Timers, log};

/// This book searches its orders one by one, so it must stay small.
const MAX_ORDERS: usize = 1000;

/// One call of `due` removes at most this many orders. zraft calls it again for the rest.
const MAX_EXPIRED_PER_CALL: usize = 100;

/// The stream in which the book publishes its trades.
const TRADES: &str = "trades";

#[derive(Backend, Default, Serialize, Deserialize)]
#[backend(api = BookApi, version = "book 1")]
#[backend(timers, streams = &[(TRADES, Readers::Users)], on_end = Self::withdraw)]
pub struct Orders {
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
    session: Option<Session>,
    until_ms: Option<u64>,
}

impl Order {
    /// A command can overtake the timer that removes an order, so it must ask this before it uses one.
    fn has_expired(&self, now_ms: u64) -> bool {
        self.until_ms.is_some_and(|until_ms| until_ms <= now_ms)
    }
}

impl Orders {
    /// The ID and the price of the oldest order at the best price, among those that meet a condition.
    fn best(&self, side: Side, counts: impl Fn(&Order) -> bool) -> Option<(u64, u32)> {
        let orders = self.orders.iter().filter(|(_, order)| order.side == side && counts(order));
        let prices = orders.map(|(id, order)| (*id, order.price));
        prices.min_by_key(|(_, price)| if side == Side::Buy { u32::MAX - price } else { *price })
    }

    /// Matches a new order against the waiting ones.
    fn trade(&mut self, order: &mut Order, at: &mut Apply) {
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
    }

    fn withdraw(&mut self, session: Session, _at: &mut Apply) {
        self.orders.retain(|_, order| order.session != Some(session));
    }
}

impl Book for Orders {
    fn place(
        &mut self,
        side: Side,
        price: u32,
        size: u32,
        ttl_ms: Option<u64>,
        session: Option<Session>,
        at: &mut Apply,
    ) -> Result<Placed, String> {
        let owner = at.caller().into_user().ok_or("only users can trade")?;
        if self.orders.len() >= MAX_ORDERS {
            return Err("the book is full".to_owned());
        }

        let until_ms = ttl_ms.map(|ttl_ms| at.time_ms().saturating_add(ttl_ms));
        let mut order = Order { owner, side, price, size, session, until_ms };
        self.trade(&mut order, at);

        let placed = Placed { id: at.index(), left: order.size };
        if placed.left > 0 {
            self.orders.insert(placed.id, order);
        }
        Ok(placed)
    }

    fn cancel(&mut self, id: u64, at: &mut Apply) -> Result<(), String> {
        let user = at.caller().into_user();
        let is_own = |order: &&Order| Some(&order.owner) == user.as_ref() && !order.has_expired(at.time_ms());
        self.orders.get(&id).filter(is_own).ok_or_else(|| format!("you have no order {id}"))?;
        self.orders.remove(&id);
        Ok(())
    }

    fn top(&self) -> Top {
        let price = |side| self.best(side, |_| true).map(|(_, price)| price);
        Top { bid: price(Side::Buy), ask: price(Side::Sell) }
    }

    fn mine(&self, at: &mut Query) -> Vec<u64> {
        let user = at.caller().into_user();
        self.orders.iter().filter(|(_, order)| Some(&order.owner) == user.as_ref()).map(|(id, _)| *id).collect()
    }
}

impl Timers for Orders {
    fn next_due_ms(&self) -> Option<u64> {
        self.orders.values().filter_map(|order| order.until_ms).min()
    }

    fn due(&mut self, at: &mut Apply) {
        let expired = self.orders.extract_if(.., |_, order| order.has_expired(at.time_ms()));
        if expired.take(MAX_EXPIRED_PER_CALL).count() > 0 {
            at.made_progress();
        }
    }
}

#[cfg(test)]
mod tests {
    use book_api::{cancel, mine, place, top};
    use zraft_backend::Caller;
    use zraft_backend::testing::Cluster;

    use super::*;

    #[test]
    fn an_order_ends_with_its_session_or_at_its_time() {
        let mut cluster = Cluster::<Orders>::start(b"").unwrap().with_timers();
        let session = cluster.act_as(Caller::user("ann")).open_session();
        cluster.call_in(session, place(Side::Sell, 101, 10, None)).unwrap();
        assert_eq!(cluster.call(top()), Top { bid: None, ask: Some(101) });
        cluster.end_session(session);
        assert_eq!(cluster.call(top()), Top { bid: None, ask: None });

        // The time passes, but the timer has not run yet.
        cluster.call(place(Side::Sell, 102, 10, Some(500))).unwrap();
        cluster.skip_ms(500);
        let placed = cluster.act_as(Caller::user("bob")).call(place(Side::Buy, 102, 10, None)).unwrap();
        cluster.wait_ms(0);
        assert_eq!((placed.left, cluster.call(top())), (10, Top { bid: Some(102), ask: None }));

        assert_eq!(cluster.call(mine()), [placed.id]);
        cluster.call(cancel(placed.id)).unwrap();
        cluster.check();
    }

    #[test]
    fn trades_are_published_at_the_prices_of_the_waiting_orders() {
        let mut cluster = Cluster::<Orders>::start(b"").unwrap();
        cluster.act_as(Caller::user("ann"));
        for (side, price, size) in [(Side::Sell, 102, 5), (Side::Sell, 101, 3), (Side::Buy, 105, 4)] {
            cluster.call(place(side, price, size, None)).unwrap();
        }
        assert_eq!(cluster.events(TRADES), [br#"{"price":101,"size":3}"#, br#"{"price":102,"size":1}"#]);
    }
}
