//! The imports and exports of the world in `wit/quickjs.wit`.
#![allow(unsafe_code, clippy::all, reason = "generated")]

wit_bindgen::generate!({ path: "wit", world: "quickjs", generate_all, skip: ["memory"] });
