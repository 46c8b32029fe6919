//! Waits up to 30 seconds for a lock, and stops its work as soon as the lock is lost.

use raftkv_client::{AsyncClient, Index};
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let kv = AsyncClient::from_env()?;
    let waiting = timeout(Duration::from_secs(30), kv.lock("nightly", Duration::from_secs(10)));
    let lock = waiting.await.map_err(|_| "the lock stayed taken")??;
    tokio::select! {
        biased; // after a pause of this process, a lost lock is noticed before any more work is done
        _ = lock.lost() => Err("another process may have the lock now".into()),
        _ = backup(lock.token()) => Ok(lock.release().await?),
    }
}

async fn backup(token: Index) {
    println!("backing up with the token {token}");
    sleep(Duration::from_secs(3)).await;
}
