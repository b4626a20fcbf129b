//! Integers of any width, as numbers or as bigints.

use rquickjs::{BigInt, Coerced, Function};

use super::error::{Error, Result};
use super::shape::IntegerType;
use super::value::expected;
use crate::state::{Value, context};

/// The largest integer that a number tells from its neighbours.
const MAX_SAFE: i64 = (1 << 53) - 1;

#[derive(Clone, Copy)]
pub(super) enum Integer {
    Unsigned(u128),
    Negative(i128),
}

impl Integer {
    pub(super) fn signed(number: i128) -> Self {
        u128::try_from(number).map_or(Self::Negative(number), Self::Unsigned)
    }

    /// The integer in two's complement.
    pub(super) fn bits(self) -> u128 {
        match self {
            Self::Unsigned(number) => number,
            Self::Negative(number) => number.cast_unsigned(),
        }
    }

    /// Converts a number, unless it has a fraction or might have been rounded.
    pub(super) fn of_number(value: &Value) -> Option<Self> {
        let number = value.as_number().filter(|number| number.trunc() == *number && number.abs() <= MAX_SAFE as f64)?;
        Some(Self::signed((number as i64).into()))
    }

    /// Converts a bigint of at most 128 bits.
    pub(super) fn of_bigint(value: &Value) -> Option<Self> {
        let low_bits = value.as_big_int()?.clone().to_i64().ok()?;
        if Value::new_big_int(context(), low_bits).ok()?.strict_eq(value) {
            return Some(Self::signed(low_bits.into()));
        }
        let Coerced::<String>(digits) = value.get().ok()?;
        digits.parse().map(Self::Unsigned).or_else(|_| digits.parse().map(Self::Negative)).ok()
    }

    fn as_i64(self) -> Option<i64> {
        match self {
            Self::Unsigned(number) => number.try_into().ok(),
            Self::Negative(number) => number.try_into().ok(),
        }
    }

    pub(super) fn to_number(self) -> Option<Value> {
        let number = self.as_i64().filter(|number| (-MAX_SAFE..=MAX_SAFE).contains(number))?;
        Some(Value::new_number(context(), number as f64))
    }

    pub(super) fn to_bigint(self) -> Result<Value> {
        let digits = match (self.as_i64(), self) {
            (Some(number), _) => return Ok(BigInt::from_i64(context(), number)?.into_value()),
            (None, Self::Unsigned(number)) => number.to_string(),
            (None, Self::Negative(number)) => number.to_string(),
        };
        Ok(context().globals().get::<_, Function<'_>>("BigInt")?.call((digits,))?)
    }
}

impl IntegerType {
    fn min(self) -> i128 {
        if self.is_signed { i128::MIN >> (128 - self.bits) } else { 0 }
    }

    fn max(self) -> u128 {
        u128::MAX >> (128 - self.bits + u32::from(self.is_signed))
    }

    fn contains(self, integer: Integer) -> bool {
        match integer {
            Integer::Unsigned(number) => number <= self.max(),
            Integer::Negative(number) => number >= self.min(),
        }
    }

    pub(super) fn read(self, value: &Value) -> Result<Integer> {
        let integer = if self.is_bigint { Integer::of_bigint(value) } else { Integer::of_number(value) };
        integer.filter(|integer| self.contains(*integer)).ok_or_else(|| {
            let (min, max) = (self.min(), self.max());
            let range = match self.is_bigint {
                true => format!("a bigint from {min} to {max}"),
                false => format!("an integer from {} to {}", min.max((-MAX_SAFE).into()), max.min(MAX_SAFE as u128)),
            };
            expected(&range, value)
        })
    }

    pub(super) fn make(self, integer: Integer) -> Result<Value> {
        if !self.contains(integer) {
            return Err(Error::malformed());
        }
        if self.is_bigint {
            return integer.to_bigint();
        }
        integer.to_number().ok_or_else(|| Error::new("the integer is too large for a number: declare it as a bigint"))
    }
}
