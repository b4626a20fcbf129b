//! Connects the harness to the crate `zraft`, on which this crate does not depend.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::str::FromStr;

/// What the harness needs of `zraft`. [`define_product!`](crate::define_product) implements it.
pub trait Product {
    type NodeAddr: Display + FromStr<Err: Debug>;
    type PeerId: Display + FromStr<Err: Debug>;
    type Client;
    type Kv;

    /// The path of the binary.
    const BINARY: &'static str;

    /// Creates a client with the certificate called `name` in the directory `certs`.
    fn client(certs: &Path, name: &str) -> Self::Client;

    /// Creates a key-value client with a light session.
    fn kv(client: Self::Client, peers: Vec<Self::PeerId>) -> Self::Kv;

    /// The digest with which the names of a component's files begin.
    fn digest(component: &[u8]) -> String;

    /// Compiles a component into the cache directory `dir`. Returns whether it compiles.
    fn compile(component: &[u8], dir: &Path) -> bool;
}

/// Defines the type `Nodes`: the [harness](crate::nodes::Nodes), with the binary and the library that Cargo has built
/// for the calling test or benchmark.
#[macro_export]
macro_rules! define_nodes {
    () => {
        pub type Nodes = $crate::nodes::Nodes<Zraft>;

        $crate::define_product!();
    };
}

/// Defines the type `Zraft`, which implements [`Product`].
#[macro_export]
macro_rules! define_product {
    () => {
        pub enum Zraft {}

        impl $crate::product::Product for Zraft {
            type NodeAddr = zraft::types::NodeAddr;
            type PeerId = zraft::types::PeerId;
            type Client = zraft::client::Client;
            type Kv = zraft::client::Kv;

            const BINARY: &'static str = env!("CARGO_BIN_EXE_zraft");

            fn client(certs: &std::path::Path, name: &str) -> Self::Client {
                let files = zraft::transport::TlsFiles::in_folder(certs, name);
                zraft::client::Client::new(zraft::transport::Credentials::load(&files).unwrap()).unwrap()
            }

            fn kv(client: Self::Client, peers: Vec<Self::PeerId>) -> Self::Kv {
                zraft::client::Kv::new(zraft::client::LightSession::new(client, peers))
            }

            fn digest(component: &[u8]) -> String {
                zraft::types::Digest::of(component).to_string()
            }

            fn compile(component: &[u8], dir: &std::path::Path) -> bool {
                zraft::wasm::Wasm::in_process(dir).unwrap().compile_component(component).is_ok()
            }
        }
    };
}
