//! The optional `streams` interface. It has a separate world, so that a backend without streams does not export it.

use super::Component;
use crate::{Backend, Readers};

#[allow(missing_docs, clippy::all)]
pub mod bindings {
    wit_bindgen::generate!({
        inline: "
            package zraft:streaming;

            world streaming {
                export zraft:backend/streams@0.1.0;
            }
        ",
        path: "wit",
        world: "zraft:streaming/streaming",
        runtime_path: "wit_bindgen::rt",
        generate_all,
        pub_export_macro: true,
        export_macro_name: "export_streams",
        default_bindings_module: "zraft_backend::export::streams::bindings",
    });
}

use bindings::exports::zraft::backend::streams;

impl<B: Backend> streams::Guest for Component<B> {
    fn declare() -> Vec<(String, streams::Readers)> {
        let rule = |readers| match readers {
            Readers::Anybody => streams::Readers::Anybody,
            Readers::Users => streams::Readers::Users,
            Readers::Admins => streams::Readers::Admins,
        };
        B::STREAMS.iter().map(|&(name, readers)| (name.to_owned(), rule(readers))).collect()
    }
}
