//! The usual case of `localeCompare`: two short ASCII strings, and no locale. Sorting calls it for each comparison.

use std::cmp::Ordering;

use rquickjs::function::{IntoJsFunc, ParamRequirement, Params, Rest, This};
use rquickjs::{CString, Function, Object, Result, qjs};

use crate::native::{self, Bytes};
use crate::state::{Value, context};

/// Reading a string takes fuel for each of its characters, whereas the SDK's method stops at the first difference.
const MAX_STRING_LENGTH: i64 = 100;

struct Collation {
    /// The position of each ASCII character in the SDK's order, or zero if it has none.
    ranks: Vec<u8>,
    /// The SDK's own method, for all other cases.
    general: Function<'static>,
}

pub(crate) fn define(engine: &Object<'static>) -> Result<()> {
    native::define(engine, "accelerateCollation", |Bytes(ranks), general| {
        Function::new(context(), Collation { ranks, general })?.with_name("localeCompare")?.with_length(1)
    })
}

impl Collation {
    /// Returns `None` unless the strings are equal, or the first letters that differ are both ASCII.
    fn compare(&self, left: Value, right: Value) -> Option<Ordering> {
        let (left, right) = (short_string(left)?, short_string(right)?);
        let (left, right) = (left.as_bytes(), right.as_bytes());

        for at in (0..left.len().max(right.len())).filter(|at| left.get(*at) != right.get(*at)) {
            let order = self.rank(left.get(at))?.cmp(&self.rank(right.get(at))?);
            if order.is_ne() {
                return Some(order);
            }
        }
        (left == right).then_some(Ordering::Equal)
    }

    /// The end of a string comes before all characters.
    fn rank(&self, byte: Option<&u8>) -> Option<u8> {
        let Some(byte) = byte else { return Some(0) };
        self.ranks.get(usize::from(*byte)).copied().filter(|rank| *rank != 0)
    }
}

#[allow(unsafe_code)]
fn short_string(value: Value) -> Option<CString<'static>> {
    let string = value.into_string()?;
    let mut length = 0;
    // SAFETY: the string belongs to this context, and is only borrowed. Its length is no getter, so nothing can throw.
    unsafe { qjs::JS_GetLength(string.ctx().as_raw().as_ptr(), string.as_raw(), &raw mut length) };
    if length <= MAX_STRING_LENGTH { string.to_cstring().ok() } else { None }
}

// A closure would collect its arguments in a vector.
impl IntoJsFunc<'static, ()> for Collation {
    fn param_requirements() -> ParamRequirement {
        ParamRequirement::any()
    }

    fn call(&self, params: Params<'_, 'static>) -> Result<Value> {
        let only_argument = params.arg(0).filter(|_| params.len() == 1);
        if let Some(order) = only_argument.and_then(|other| self.compare(params.this(), other)) {
            return Ok(Value::new_int(params.ctx().clone(), order as i32));
        }
        let arguments = (0..params.len()).filter_map(|at| params.arg(at)).collect();
        self.general.call((This(params.this()), Rest(arguments)))
    }
}
