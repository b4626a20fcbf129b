//! The optional `timers` interface. It has a separate world, so that a backend without [`Timers`] does not export it.

use super::{Component, with_state};
use crate::{Apply, Timers};

#[allow(missing_docs, clippy::all)]
pub mod bindings {
    wit_bindgen::generate!({
        inline: "
            package zraft:timed;

            world timed {
                export zraft:backend/timers@0.1.0;
            }
        ",
        path: "wit",
        world: "zraft:timed/timed",
        runtime_path: "wit_bindgen::rt",
        generate_all,
        pub_export_macro: true,
        export_macro_name: "export_timers",
        default_bindings_module: "zraft_backend::export::timers::bindings",
    });
}

use bindings::exports::zraft::backend::timers;

impl<B: Timers> timers::Guest for Component<B> {
    fn next() -> Option<u64> {
        with_state(|backend: &mut B| backend.next_due_ms())
    }

    fn due(index: u64, time_ms: u64) -> Vec<Vec<u8>> {
        let mut at = Apply::at(index, time_ms);
        with_state(|backend: &mut B| backend.due(&mut at));
        at.into_changed()
    }
}
