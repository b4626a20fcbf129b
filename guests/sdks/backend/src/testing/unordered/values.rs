//! The digest of a decoded value, which ignores the order of its maps and lists.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::{hash, of_bytes};

/// The digest of any value.
pub(super) struct Digest(pub(super) u64);

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyValue).map(Self)
    }
}

struct AnyValue;

macro_rules! visit_scalars {
    ($($method:ident($value:ident: $type:ty) => $digest:expr;)*) => {$(
        fn $method<E>(self, $value: $type) -> Result<u64, E> {
            Ok($digest)
        }
    )*};
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit_scalars! {
        visit_bool(value: bool) => hash(value);
        visit_i64(value: i64) => hash(value);
        visit_i128(value: i128) => hash(value);
        visit_u64(value: u64) => hash(value);
        visit_u128(value: u128) => hash(value);
        visit_f64(value: f64) => hash(value.to_bits());
        visit_str(value: &str) => hash(value);
        visit_bytes(value: &[u8]) => of_bytes(value);
    }

    fn visit_unit<E>(self) -> Result<u64, E> {
        Ok(0)
    }

    fn visit_none<E>(self) -> Result<u64, E> {
        Ok(1)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<u64, D::Error> {
        deserializer.deserialize_any(self).map(hash)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<u64, A::Error> {
        let mut sum = 0_u64;
        while let Some(Digest(item)) = items.next_element()? {
            sum = sum.wrapping_add(hash(item));
        }
        Ok(hash(sum))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<u64, A::Error> {
        let mut sum = 0_u64;
        while let Some((Digest(key), Digest(value))) = entries.next_entry()? {
            sum = sum.wrapping_add(hash((key, value)));
        }
        Ok(hash(sum))
    }
}
