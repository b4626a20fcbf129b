//! The types after the change.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::first::Row;
use crate::{Constructor, Shape, of};

/// Defines a record for each case, and the function that finds it.
macro_rules! cases {
    ($($name:literal => $(#[$attribute:meta])* $record:ident $fields:tt)*) => {
        $(
            #[derive(Debug, Default, Serialize, Deserialize)]
            $(#[$attribute])*
            struct $record $fields

            impl Shape for $record {}
        )*

        pub(crate) fn case(name: &str) -> Option<Constructor> {
            Some(match name {
                "" => of::<Row>,
                $($name => of::<$record>,)*
                _ => return None,
            })
        }
    };
}

cases! {
    "field-added" => Added { id: u32, note: Option<String>, #[serde(default)] tier: u8 }
    "field-added-without-default" => Required { id: u32, note: Option<String>, tier: u8 }
    "field-added-but-not-read" => Unread { id: u32, note: Option<String>, #[serde(skip_deserializing)] tier: u8 }
    "field-no-longer-read" => Forgotten { #[serde(skip_deserializing)] id: u32, note: Option<String> }
    "field-removed" => Removed { id: u32 }
    "field-renamed" => Renamed { id: u32, remark: Option<String> }
    "field-renamed-without-default" => Renumbered { number: u32, note: Option<String> }
    "field-renamed-with-alias" => Aliased { id: u32, #[serde(alias = "note")] remark: Option<String> }
    "field-reordered" => Reordered { note: Option<String>, id: u32 }
    "field-widened" => Widened { id: i64, note: Option<String> }
    "field-narrowed" => Narrowed { id: u16, note: Option<String> }
    "field-narrowed-too-far" => Tiny { id: u8, note: Option<String> }
    "field-made-optional" => Optional { id: Option<u32>, note: Option<String> }
    "float-narrowed" => Rate { rate: f32 }
    "variant-added" => Extended { status: WithDraft }
    "variant-removed" => Reduced { status: OnlyOpen }
    "variant-removed-with-fallback" => Lenient { status: WithFallback }
    "variant-renamed" => Relabelled { status: WithDone }
    "variant-renamed-with-alias" => Synonymous { status: WithAlias }
    "key-widened" => WideKeys { prices: BTreeMap<u64, u8> }
    "key-narrowed-too-far" => TinyKeys { prices: BTreeMap<u8, u8> }
    "key-made-text" => TextKeys { prices: BTreeMap<String, u8> }
    "item-without-size" => Stock { stock: BTreeMap<Item, u8> }
    "list-made-set" => Tags { tags: BTreeSet<u8> }
    "spoiled" => #[serde(from = "Row")] Spoiled { sum: u32, remark: Option<String> }
}

impl From<Row> for Spoiled {
    fn from(row: Row) -> Self {
        Self { sum: row.id, remark: row.note }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
enum WithDraft {
    #[default]
    Draft,
    Open,
    Closed,
}

#[derive(Debug, Default, Serialize, Deserialize)]
enum OnlyOpen {
    #[default]
    Open,
}

#[derive(Debug, Default, Serialize, Deserialize)]
enum WithFallback {
    #[default]
    Open,
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Default, Serialize, Deserialize)]
enum WithDone {
    #[default]
    Open,
    Done,
}

#[derive(Debug, Default, Serialize, Deserialize)]
enum WithAlias {
    #[default]
    Open,
    #[serde(alias = "Closed")]
    Done,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Item {
    model: u8,
}
