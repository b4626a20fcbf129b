//! The types before the change. The first word of a case says which one it changes.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Deserialize, Serialize};

use crate::{Constructor, Shape, of};

pub(crate) fn case(name: &str) -> Option<Constructor> {
    Some(match name.split('-').next()? {
        "" | "field" | "spoiled" => of::<Row>,
        "float" => of::<Rate>,
        "variant" => of::<Ticket>,
        "key" => of::<Prices>,
        "item" => of::<Stock>,
        "list" => of::<Tags>,
        "queue" => of::<Queue>,
        "set" => of::<Members>,
        "rates" => of::<Rates>,
        "sparse" => of::<Sparse>,
        "cache" => of::<Cache>,
        "global" => of::<Global>,
        "flat" => of::<Flat>,
        "tagged" => of::<Journal>,
        "unreadable" => of::<Unreadable>,
        "shared" => of::<Notes>,
        "usual" => of::<Usual>,
        _ => return None,
    })
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) id: u32,
    pub(crate) note: Option<String>,
}

impl Shape for Row {
    fn filled() -> Self {
        Self { id: 300, note: Some("paid".to_owned()) }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Rate {
    rate: f64,
}

impl Shape for Rate {
    fn filled() -> Self {
        Self { rate: 0.123_456_789_012 }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Ticket {
    status: Status,
}

#[derive(Debug, Default, Serialize, Deserialize)]
enum Status {
    #[default]
    Open,
    Closed,
}

impl Shape for Ticket {
    fn filled() -> Self {
        Self { status: Status::Closed }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Prices {
    prices: BTreeMap<u32, u8>,
}

impl Shape for Prices {
    fn filled() -> Self {
        Self { prices: [(1, 5), (300, 6)].into() }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Stock {
    stock: BTreeMap<Item, u8>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Item {
    model: u8,
    size: u8,
}

impl Shape for Stock {
    fn filled() -> Self {
        Self { stock: [(Item { model: 1, size: 38 }, 5), (Item { model: 1, size: 40 }, 6)].into() }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Tags {
    tags: Vec<u8>,
}

impl Shape for Tags {
    fn filled() -> Self {
        Self { tags: vec![0, 0] }
    }
}

/// Defines records, each with its filled value.
macro_rules! shapes {
    ($($record:ident $fields:tt = $filled:expr;)*) => {$(
        #[derive(Debug, Default, Serialize, Deserialize)]
        #[allow(dead_code, reason = "only `Debug` reads a field that serde skips")]
        pub(crate) struct $record $fields

        impl Shape for $record {
            fn filled() -> Self {
                $filled
            }
        }
    )*};
}

shapes! {
    Queue { tags: Vec<u8> } = Self { tags: vec![3, 1, 2] };
    Members { members: HashSet<u32> } = Self { members: (0..40).collect() };
    Rates { rates: Vec<Rate> } = Self { rates: vec![Rate::filled()] };
    Sparse { title: String, is_done: bool, limit: Option<u8>, status: String } =
        Self { status: "Closed".to_owned(), ..Self::default() };
    Cache { pub(crate) id: u32, #[serde(skip)] pub(crate) square: u32 } = Self { id: 3, square: 9 };
    Flat { #[serde(flatten)] stamp: Stamp, note: Option<String> } =
        Self { stamp: Stamp { id: 300 }, note: Some("paid".to_owned()) };
    Journal { entry: Option<Entry<u32>> } = Self { entry: Some(Entry::Paid { amount: 5, tip: 1 }) };
    Notes { notes: Vec<Noted> } = Self { notes: vec![Noted::Paid { note: 1 }, Noted::Refund { note: 2 }] };
    Usual { #[serde(default = "usual_limit")] limit: Option<u8> } = Self { limit: usual_limit() };
    Unreadable { entry: Option<Entry<u128>> } = Self { entry: Some(Entry::Paid { amount: 5, tip: 1 }) };
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stamp {
    id: u32,
}

/// serde cannot read a `u128` within it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Entry<T> {
    Paid { amount: T, tip: u8 },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Noted {
    Paid { note: u8 },
    Refund { note: u8 },
}

pub(crate) fn usual_limit() -> Option<u8> {
    Some(30)
}

static VISITS: AtomicU32 = AtomicU32::new(0);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Global;

impl Shape for Global {
    fn filled() -> Self {
        VISITS.store(7, Ordering::Relaxed);
        Self
    }
}

impl fmt::Debug for Global {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "visits: {}", VISITS.load(Ordering::Relaxed))
    }
}
