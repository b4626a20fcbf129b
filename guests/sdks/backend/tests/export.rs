//! `export!` points out timers that it does not export. The compiler checks the expected warnings.
#![deny(deprecated, unfulfilled_lint_expectations)]
#![forbid(unsafe_code)]

use zraft_backend::{Apply, Backend, Bincode, Query, Timers, export};

/// Each number is a backend of its own.
#[derive(serde::Serialize, serde::Deserialize)]
struct Alarm<const N: u8>;

impl<const N: u8> Backend for Alarm<N> {
    const VERSION: &str = "alarm 1";
    type Codec = Bincode;
    type Command = ();
    type Query = ();
    type Reply = ();

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self)
    }

    fn apply(&mut self, (): (), _at: &mut Apply) -> Result<(), String> {
        Ok(())
    }

    fn query(&self, (): (), _at: &mut Query) -> Result<(), String> {
        Ok(())
    }
}

impl<const N: u8> Timers for Alarm<N> {
    fn next_due_ms(&self) -> Option<u64> {
        None
    }

    fn due(&mut self, _at: &mut Apply) {}
}

export!(Alarm<0>, timers);
export!(Alarm<1>, timers, streams);

#[expect(deprecated)]
const _: () = {
    export!(Alarm<2>);
};

#[expect(deprecated)]
const _: () = {
    export!(Alarm<3>, streams);
};
