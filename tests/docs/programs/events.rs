use zraft::{ServiceApi, Start};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let zraft = zraft::connect_from_env().await?;
    let shop = zraft.cluster::<ServiceApi>("shop").await?;

    let mut sales = shop.events("sales", Start::Oldest).await?;
    let first = sales.next().await.ok_or("the stream has ended")??;
    assert_eq!(first.json::<String>()?, ["tea"]);
    let saved = first.cursor.to_string();

    // After a restart, continue at the saved cursor.
    let mut sales = shop.events("sales", Start::After(saved.parse()?)).await?;
    let second = sales.next().await.ok_or("the stream has ended")??;
    assert_eq!(second.json::<String>()?, ["milk", "bread"]);
    Ok(())
}
