//! Holds a lock, reports the state of its connection, and gives the lock up at Ctrl-C.

use raftkv_client::{AsyncClient, ConnectionState, Error};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?;
    let _lock = kv.lock("reporter", Duration::from_secs(60)).await?;
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = report(&kv) => {}
    }
    kv.close().await
}

async fn report(kv: &AsyncClient) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        match kv.connection_state() {
            ConnectionState::Connected => println!("ready"),
            ConnectionState::Unavailable(error) => println!("unavailable: {error}"),
            other => println!("{other:?}"),
        }
    }
}
