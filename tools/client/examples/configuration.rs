//! Keeps a mirror of its settings, and goes on when its node restarts.

use raftkv_client::{AsyncClient, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut settings = AsyncClient::from_env()?.mirror("app/").await?;
    loop {
        let port = settings.read()?.get("app/port").map_or("80".to_owned(), |entry| entry.text().into_owned());
        println!("using the port {port}");
        settings.changed().await?;
    }
}
