//! Holds a lock and follows a prefix. Both outlast the cluster's leader, which you can try with `raftkv dev kill`.

use raftkv_client::{AsyncClient, Error, Event};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?;
    let lock = kv.lock("deployer", Duration::from_secs(10)).await?;
    println!("holding the lock with the token {}", lock.token());
    let mut changes = kv.watch_prefix("app/");
    loop {
        tokio::select! {
            biased;
            _ = lock.lost() => break println!("another process may have the lock now"),
            Some(event) = changes.next() => match event? {
                Event::Written { key, entry } => println!("{} is {}", String::from_utf8_lossy(&key), entry.text()),
                Event::Removed { key, .. } if key == b"app/port" => break,
                _ => {}
            },
        }
    }
    lock.release().await
}
