//! Points out a backend that implements [`Timers`] but does not export them. Not part of the API.
//!
//! [`export!`](crate::export!) cannot export them unasked, because a macro expands before traits are resolved.

use std::marker::PhantomData;

use crate::Timers;

/// `Export::<B>::without_timers` is the inherent function if `B` has timers, and otherwise that of [`Untimed`].
#[derive(Debug)]
pub struct Export<B>(PhantomData<B>);

impl<B: Timers> Export<B> {
    /// A deprecation is how a library makes the compiler warn.
    #[deprecated(
        note = "the backend implements `Timers`, but nodes will never run them: add `timers` to `#[backend]` or `export!`"
    )]
    pub fn without_timers() {}
}

/// The fallback for backends that have no timers.
pub trait Untimed {
    /// Does nothing.
    fn without_timers() {}
}

impl<B> Untimed for Export<B> {}

/// Checks a backend whose `export!` has no `timers`.
#[doc(hidden)]
#[macro_export]
macro_rules! __without_timers {
    ($backend:ty) => {
        const _: fn() = || {
            use $crate::unexported::Untimed as _;
            $crate::unexported::Export::<$backend>::without_timers();
        };
    };
}
