//! The types before the change. The first word of a case says which one it changes.

use std::collections::BTreeMap;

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
