//! The clock, random numbers and UTF-8, from which the SDK builds `crypto` and `TextEncoder`.

use rquickjs::{Function, Object, Result};

use crate::bindings::wasi::random::random;
use crate::bindings::zraft::service::context;
use crate::native::{self, Bytes};
use crate::state::{in_call, is_loaded};

pub(crate) fn define(engine: &Object<'static>) -> Result<()> {
    // The state of QuickJS's own generator is rolled back, so each call would get the same numbers. Packages that ask
    // for one while they load get the host's fixed sequence.
    let math: Object<'_> = engine.ctx().globals().get("Math")?;
    let fraction = || (random::get_random_u64() >> 11) as f64 / (1_u64 << 53) as f64;
    math.set("random", Function::new(engine.ctx().clone(), fraction)?.with_name("random")?)?;

    // A secret that was drawn while loading would be the same in every cluster.
    native::define(engine, "randomBytes", |length| in_call(|| Bytes(random::get_random_bytes(length))))?;
    native::define(engine, "encodeText", |text: rquickjs::String<'_>| {
        Ok::<_, rquickjs::Error>(Bytes(text.to_string_lossy()?.into_bytes()))
    })?;
    native::define(engine, "decodeText", |Bytes(bytes), is_strict: bool| match String::from_utf8(bytes) {
        Ok(text) => Some(text),
        Err(error) => (!is_strict).then(|| String::from_utf8_lossy(error.as_bytes()).into_owned()),
    })
}

/// The clock of QuickJS's C library, in microseconds since the Unix epoch. It stands at zero while the script loads.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
extern "C" fn __rquickjs_host_now_us() -> f64 {
    if is_loaded() { context::now_ms() as f64 * 1000.0 } else { 0.0 }
}
