//! Points out a backend that implements [`Timers`] but does not export them. Not part of the API.
//!
//! [`export!`](crate::export!) cannot export them unasked, because a macro expands before traits are resolved.

use std::any::TypeId;
use std::marker::PhantomData;
use std::sync::{Mutex, PoisonError};

use crate::Timers;

/// The backends with that mistake: at most one for each `export!` in the program.
static BACKENDS: Mutex<Vec<TypeId>> = Mutex::new(Vec::new());

/// `Export::<B>::without_timers` is the inherent function if `B` has timers, and otherwise that of [`Untimed`].
#[derive(Debug)]
pub struct Export<B>(PhantomData<B>);

impl<B: Timers> Export<B> {
    /// Records the mistake for the test cluster. A deprecation is how a library makes the compiler warn.
    #[deprecated(note = "the backend implements `Timers`, but nodes will never run them: add `timers` to `export!`")]
    pub fn without_timers() {
        BACKENDS.lock().unwrap_or_else(PoisonError::into_inner).push(TypeId::of::<B>());
    }
}

/// The fallback for backends that have no timers.
pub trait Untimed {
    /// Does nothing.
    fn without_timers() {}
}

impl<B> Untimed for Export<B> {}

/// Returns whether the backend has an `export!` without `timers`.
pub(crate) fn lacks_timers<B: Timers>() -> bool {
    BACKENDS.lock().unwrap_or_else(PoisonError::into_inner).contains(&TypeId::of::<B>())
}

/// Checks a backend whose `export!` has no `timers`.
#[doc(hidden)]
#[macro_export]
macro_rules! __without_timers {
    ($backend:ty) => {
        const _: () = {
            extern "C" fn check() {
                use $crate::unexported::Untimed as _;
                $crate::unexported::Export::<$backend>::without_timers();
            }

            // Generic code such as the test cluster cannot see an `export!`, so the loader runs the check before `main`.
            // That is sound, because it only locks a mutex and allocates.
            #[cfg_attr(target_os = "linux", used, unsafe(link_section = ".init_array"))]
            #[cfg_attr(target_os = "macos", used, unsafe(link_section = "__DATA,__mod_init_func,mod_init_funcs"))]
            #[cfg_attr(windows, used, unsafe(link_section = ".CRT$XCU"))]
            static _CHECK: extern "C" fn() = check;
        };
    };
}
