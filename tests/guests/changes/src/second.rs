//! The types after the change.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use crate::first::{self, Row, Stamp, usual_limit};
use crate::{Constructor, Shape, of};

/// Defines a record for each case, and the function that finds it.
macro_rules! cases {
    ($($name:literal => $(#[$attribute:meta])* $record:ident $fields:tt)*) => {
        $(
            #[derive(Debug, Default, Serialize, Deserialize)]
            #[allow(dead_code, reason = "only `Debug` reads a field that serde skips")]
            $(#[$attribute])*
            struct $record $fields

            impl Shape for $record {}
        )*

        pub(crate) fn case(name: &str) -> Option<Constructor> {
            Some(match name {
                "" => of::<Row>,
                "cache-skipped" => of::<first::Cache>,
                "global-shown" => of::<first::Global>,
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
    "field-skipped" => Skipped { id: u32, #[serde(skip)] note: Option<String> }
    "field-not-written" => Unwritten { id: u32, #[serde(skip_serializing)] note: Option<String> }
    "field-not-always-written" => Fickle { id: u32, #[serde(skip_serializing_if = "Option::is_some")] note: Option<String> }
    "field-flattened" => Flattened { #[serde(flatten)] stamp: Stamp, note: Option<String> }
    "sparse-blanks-omitted" => Terse {
        #[serde(default, skip_serializing_if = "String::is_empty")] title: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")] is_done: bool,
        #[serde(skip_serializing_if = "Option::is_none")] limit: Option<u8>,
        status: String,
    }
    "sparse-none-omitted-despite-default" => Limited {
        title: String,
        is_done: bool,
        #[serde(default = "usual_limit", skip_serializing_if = "Option::is_none")] limit: Option<u8>,
        status: String,
    }
    "sparse-none-removed" => Unlimited { title: String, is_done: bool, status: String }
    "sparse-text-made-variant" => Typed { title: String, is_done: bool, limit: Option<u8>, status: WithDraft }
    "queue-made-set" => Sorted { tags: BTreeSet<u8> }
    "set-kept" => Hashed { members: HashSet<u32> }
    "set-sorted" => Ordered { members: BTreeSet<u32> }
    "rates-renamed-with-alias" => Tariffs { #[serde(alias = "rates")] tariffs: Vec<WideRate> }
    "rates-renamed-with-alias-and-narrowed" => RoundTariffs { #[serde(alias = "rates")] tariffs: Vec<Rate> }
    "cache-derived" => #[serde(from = "first::Cache")] Cache { id: u32, #[serde(skip)] square: u32 }
    "flat-field-added" => FlatAdded { #[serde(flatten)] stamp: Stamp, note: Option<String>, #[serde(default)] tier: u8 }
    "flat-field-renamed" => FlatRenamed { #[serde(flatten)] stamp: Stamp, remark: Option<String> }
    "flat-field-renamed-with-alias" => FlatAliased { #[serde(flatten)] stamp: Stamp, #[serde(alias = "note")] remark: Option<String> }
    "flat-made-plain" => Plain { id: u32, note: Option<String> }
    "tagged-field-added" => Taxed { entry: Option<WithTax> }
    "tagged-field-removed" => Untipped { entry: Option<WithoutTip> }
    "tagged-renamed-with-alias" => Settled { entry: Option<WithSettled> }
    "tagged-removed-with-fallback" => Vague { entry: Option<OnlyOther> }
    "unreadable-made-readable" => Readable { entry: Option<Payment> }
    "shared-field-renamed-in-one-variant" => Remarks { notes: Vec<Remarked> }
    "usual-value-omitted" => Unusual { #[serde(default = "usual_limit", skip_serializing_if = "is_usual")] limit: Option<u8> }
    "flat-made-optional-with-field" => FlatOptional { #[serde(flatten)] stamp: Option<LongStamp>, note: Option<String> }
    "spoiled" => #[serde(from = "Row")] Spoiled { sum: u32, remark: Option<String> }
}

fn is_usual(limit: &Option<u8>) -> bool {
    *limit == usual_limit()
}

impl From<first::Cache> for Cache {
    fn from(first::Cache { id, .. }: first::Cache) -> Self {
        Self { id, square: id * id }
    }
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

#[derive(Debug, Serialize, Deserialize)]
struct WideRate {
    rate: f64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum WithTax {
    Paid {
        amount: u32,
        tip: u8,
        #[serde(default)]
        tax: u8,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum WithoutTip {
    Paid { amount: u32 },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum WithSettled {
    #[serde(alias = "Paid")]
    Settled { amount: u32, tip: u8 },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum OnlyOther {
    #[serde(other)]
    Other,
}

#[derive(Debug, Serialize, Deserialize)]
struct Payment {
    r#type: String,
    amount: u128,
    tip: u8,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Remarked {
    Paid { note: u8 },
    Refund { remark: Option<u8> },
}

#[derive(Debug, Serialize, Deserialize)]
struct LongStamp {
    id: u32,
    #[serde(default)]
    tier: u8,
}
