//! Runs a node inside this program, from the same configuration file as `zraft serve`.
//!
//! Run it with `cargo run --example embedded`.

use std::error::Error;
use std::fs;
use std::net::UdpSocket;
use std::path::Path;

use tokio::task::spawn_blocking;
use zraft::node::Node;
use zraft::transport::issue::CertificateAuthority;
use zraft::{Credentials, TlsFiles};
use zraft::{KvApi, bundled};

/// All settings but the node's address. Paths are relative to the file.
const SETTINGS: &str = r#"
log_dir = "data"
ca = "ca.pem"
cert = "node.pem"
key = "node-key.pem"
"#;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    write_files(dir.path())?;

    // Starting and stopping block, so they must not run on an async thread.
    let config = dir.path().join("zraft.toml");
    let node = spawn_blocking(move || Node::start_from_file(config)).await??;
    println!("the node listens on {}", node.address());

    // The program is an ordinary client of its own node.
    let credentials = Credentials::load(&TlsFiles::in_folder(dir.path(), "admin"))?;
    let zraft = zraft::connect(node.address().as_str(), credentials).await?;
    let kv = zraft.create::<KvApi>("app", bundled::KV).replicas(1).await?;
    kv.put("greeting", "hello").await?;
    assert_eq!(kv.get("greeting").await?.expect("the key was written").value, b"hello");

    spawn_blocking(move || node.stop()).await??;
    println!("the node has stored a greeting, and has stopped");
    Ok(())
}

/// Writes a configuration and certificates. In production, an operator does that once, with `zraft cert`.
fn write_files(dir: &Path) -> Result<(), Box<dyn Error>> {
    const DAYS: u32 = 365;

    let address = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.to_string();
    fs::write(dir.join("zraft.toml"), format!("node = '{address}'{SETTINGS}"))?;

    let ca = CertificateAuthority::create("example", DAYS)?;
    fs::write(dir.join("ca.pem"), &ca.pem().cert_pem)?;

    let node = ca.issue_node(&address.parse()?, &[], DAYS)?;
    let admin = ca.issue_admin("admin", DAYS)?;
    for (name, issued) in [("node", node), ("admin", admin)] {
        let files = TlsFiles::in_folder(dir, name);
        fs::write(files.cert, issued.cert_pem)?;
        fs::write(files.key, issued.key_pem)?;
    }
    Ok(())
}
