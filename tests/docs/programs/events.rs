use zraft::client::{Client, LightSession};
use zraft::protocol::Start;
use zraft::transport::{Credentials, TlsFiles};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let credentials = Credentials::load(&TlsFiles::in_folder("zraft-dev/certs".as_ref(), "admin"))?;
    let shop = LightSession::new(Client::new(credentials)?, vec!["shop@127.0.0.1:7400".parse()?]);

    let mut sales = shop.events("sales", Start::Oldest).await?;
    let first = sales.next().await?;
    assert_eq!(first.json::<String>()?, ["tea"]);
    let saved = first.cursor.to_string();

    let mut resumed = shop.events("sales", Start::After(saved.parse()?)).await?;
    assert_eq!(resumed.next().await?.json::<String>()?, ["milk", "bread"]);
    Ok(())
}
