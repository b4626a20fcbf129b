//! The optional imports of the contract. A component has only those that it calls.
#![allow(missing_docs, clippy::all)]

wit_bindgen::generate!({
    inline: "
        package zraft:sdk;

        world imports {
            import zraft:backend/context@0.1.0;
            import zraft:backend/events@0.1.0;
            import zraft:backend/logging@0.1.0;
        }
    ",
    path: "wit",
    world: "zraft:sdk/imports",
    runtime_path: "wit_bindgen::rt",
    generate_all,
});
