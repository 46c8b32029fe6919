//! Keeps the key of a service instance until Ctrl-C.

use raftkv_client::{AsyncClient, Error};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?;
    let _registration = kv.register("web/10.0.0.7", r#"{"port": 80}"#, Duration::from_secs(15)).await?;
    println!("registered");
    let _ = tokio::signal::ctrl_c().await;
    kv.close().await // removes the key at once
}
