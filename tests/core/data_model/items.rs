//! The rows and timers of the shop, and their bytes as `docs/reference/description.md` specifies them.

use std::collections::BTreeMap;

use bytes::Bytes;
use zraft::machine::Key;
use zraft::protocol::{DataItem, Lifetime};

/// All amounts are at least this, and take four bytes. So neither a conversion nor a migration needs more space.
pub const MIN_AMOUNT: u64 = 1_000_003;

pub type Items = BTreeMap<Place, Item>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Order(u64),
    Receipt(u64),
    Reminder(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item {
    Order { row: Order, expires_ms: Option<u64> },
    Receipt { order: u64 },
    Reminder { order: u64, at_ms: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    pub version: u8,
    pub code: u8,
    pub amount: u64,
    /// `None` once the field has been dropped.
    pub tip: Option<u8>,
}

impl Order {
    /// The key in the computed index.
    pub fn digit(self) -> u8 {
        (self.amount % 10) as u8
    }

    pub fn encode(self) -> Bytes {
        let mut row = vec![self.version, 19];
        for (name, value) in
            [("code", Some(self.code.into())), ("amount", Some(self.amount)), ("tip", self.tip.map(u64::from))]
        {
            if let Some(value) = value {
                row.extend([20, 128 + name.len() as u8]);
                row.extend(name.as_bytes());
                row.extend(encode_integer(value));
            }
        }
        row.push(0);
        row.into()
    }

    pub fn decode(row: &[u8]) -> Self {
        let mut rest = &row[2..];
        let mut field = |name: &str| {
            rest = rest.get(2..)?.strip_prefix(name.as_bytes())?;
            Some(take_integer(&mut rest))
        };
        let code = field("code").expect("a code") as u8;
        let amount = field("amount").expect("an amount");
        Self { version: row[0], code, amount, tip: field("tip").map(|tip| tip as u8) }
    }
}

impl Item {
    pub fn order(self) -> Option<Order> {
        if let Self::Order { row, .. } = self { Some(row) } else { None }
    }

    pub fn has_expired(self, now_ms: u64) -> bool {
        matches!(self, Self::Order { expires_ms: Some(expires_ms), .. } if expires_ms <= now_ms)
    }

    pub fn encode(self, place: Place) -> DataItem {
        let (Place::Order(id) | Place::Receipt(id) | Place::Reminder(id)) = place;
        match self {
            Self::Order { row, expires_ms } => {
                DataItem::Key { key: key("orders", id), value: row.encode(), lifetime: expires_ms.map(Lifetime::Until) }
            }
            Self::Receipt { order } => {
                DataItem::Key { key: key("receipts", id), value: receipt(order), lifetime: None }
            }
            Self::Reminder { order, at_ms } => {
                DataItem::Timer { name: timer_name(id), at_ms, data: encode_integer(order).into() }
            }
        }
    }

    pub fn decode(item: &DataItem) -> (Place, Self) {
        match item {
            DataItem::Key { key, value, lifetime } if key.starts_with(b"orders\0") => {
                let expires_ms = lifetime.map(|it| if let Lifetime::Until(ms) = it { ms } else { panic!("{item:?}") });
                (Place::Order(id_of(key)), Self::Order { row: Order::decode(value), expires_ms })
            }
            DataItem::Key { key, value, lifetime: None } if key.starts_with(b"receipts\0") => {
                (Place::Receipt(id_of(key)), Self::Receipt { order: take_integer(&mut &value[1..]) })
            }
            DataItem::Timer { name, at_ms, data } => {
                let id = name["remind/".len()..].parse().expect("an ID");
                (Place::Reminder(id), Self::Reminder { order: take_integer(&mut &data[..]), at_ms: *at_ms })
            }
            DataItem::Key { .. } => panic!("the service has never written {item:?}"),
        }
    }
}

pub fn key(table: &str, id: u64) -> Key {
    [table.as_bytes(), &[0], &id.to_be_bytes()].concat().into()
}

/// Returns the ID at the end of a row's key, or of an index's entry.
pub fn id_of(key: &[u8]) -> u64 {
    u64::from_be_bytes(*key.last_chunk().expect("an ID"))
}

pub fn timer_name(id: u64) -> String {
    format!("remind/{id}")
}

pub fn receipt(order: u64) -> Bytes {
    [vec![1], encode_integer(order)].concat().into()
}

pub fn encode_integer(value: u64) -> Vec<u8> {
    let tag = match value {
        0..0x80 => return vec![128 + value as u8],
        0x80..0x100 => 6,
        0x100..0x1_0000 => 7,
        0x1_0000..0x1_0000_0000 => 8,
        _ => 9,
    };
    [&[tag], &value.to_le_bytes()[..1 << (tag - 6)]].concat()
}

pub fn take_integer(bytes: &mut &[u8]) -> u64 {
    match *bytes.split_off_first().expect("a tag") {
        tag @ 128.. => u64::from(tag - 128),
        tag => {
            let digits = bytes.split_off(..1_usize << (tag - 6)).expect("an integer");
            digits.iter().rev().fold(0, |value, digit| value << 8 | u64::from(*digit))
        }
    }
}
