//! Bounds the host memory that a call's result takes.
//!
//! For functions whose types are known only at run time, wasmtime builds a 40-byte [`Val`] for each value, including
//! each byte of a `list<u8>`. A result of 16 MiB therefore briefly takes 640 MiB. Wasmtime has no safe way to lift such
//! a list directly.

use std::sync::{Mutex, MutexGuard, PoisonError};

use wasmtime::component::Val;

use crate::interface::{MAX_VALUES, Value};
use crate::machine::Budget;
use crate::protocol::MAX_REPLY_BYTES;

/// Enough memory for the result, or the arguments of an import, in nearly all calls: 3 MiB of `list<u8>`. Below feature
/// level 6, this is the limit.
pub(super) const USUAL_BYTES: usize = 128 << 20;

/// Enough memory for the largest result. It also exceeds a call's linear memory, so an import can receive any list.
pub(super) const MAX_BYTES: usize = (MAX_REPLY_BYTES + MAX_VALUES) * size_of::<Val>();

/// The limit for a command. Another engine might account more for the result that a leader has accepted.
pub(super) fn max_bytes(budget: Budget) -> usize {
    MAX_BYTES.saturating_mul(match budget {
        Budget::Configured | Budget::Repeated => 1,
        Budget::Relaxed => 2,
        Budget::Unlimited => 4,
    })
}

/// Blocks until no other query in this process is allowed more than [`USUAL_BYTES`]. Fuel bounds each holder's time.
pub(super) fn lock_large_query() -> MutexGuard<'static, ()> {
    static LARGE_QUERY: Mutex<()> = Mutex::new(());
    LARGE_QUERY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a result has more values than a client decodes.
pub(super) fn has_too_many_values(result: &Value) -> bool {
    count_values(result) > MAX_VALUES
}

/// The refusal for a call whose result is too large.
pub(super) fn too_large() -> String {
    format!("the result exceeds {} MiB or {MAX_VALUES} values: return it in parts", MAX_REPLY_BYTES >> 20)
}

fn count_values(value: &Value) -> usize {
    1 + match value {
        Value::List(values) | Value::Tuple(values) => values.iter().map(count_values).sum(),
        Value::Option(inner) | Value::Result(Ok(inner) | Err(inner)) | Value::Case(_, inner) => {
            inner.as_deref().map_or(0, count_values)
        }
        _ => 0,
    }
}
