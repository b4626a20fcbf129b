//! Connects the harness to the crate `zraft`, on which this crate does not depend.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::str::FromStr;

use serde_json::Value;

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

    /// Issues the certificates of `admin`, `alice` and the nodes, with the CA in `certs`.
    fn issue_certificates(certs: &Path, nodes: &[Self::NodeAddr]);

    /// What `zraft status --json` prints for the admin. Must not be called within a runtime.
    fn status(certs: &Path, node: &str) -> Option<Value>;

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

            fn issue_certificates(certs: &std::path::Path, nodes: &[Self::NodeAddr]) {
                use zraft::transport::issue::{CertificateAuthority, Issued};

                let read = |file| std::fs::read_to_string(certs.join(file)).unwrap();
                let ca = CertificateAuthority::load(&read("ca.pem"), &read("ca-key.pem")).unwrap();
                let save = |name: &str, issued: Issued| {
                    $crate::launch::save_certificate(certs, name, &issued.cert_pem, &issued.key_pem);
                };
                save("admin", ca.issue_admin("admin", 365).unwrap());
                save("alice", ca.issue_client("alice", 365).unwrap());
                for node in nodes {
                    save(node.as_str(), ca.issue_node(node, &[], 365).unwrap());
                }
            }

            fn status(certs: &std::path::Path, node: &str) -> Option<serde_json::Value> {
                let files = zraft::transport::TlsFiles::in_folder(certs, "admin");
                zraft::cli::status_for_tests(&files, &node.parse().unwrap())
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
