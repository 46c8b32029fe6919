//! Works on a queue. It goes on with the other jobs if one keeps failing, and takes a new lease after an outage.

use raftkv_client::{AsyncClient, AsyncQueue, Error};
use std::time::Duration;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?;
    let queue = kv.queue("images");
    while let Err(error) = work(&kv, &queue).await {
        eprintln!("starting over: {error}");
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

async fn work(kv: &AsyncClient, queue: &AsyncQueue) -> Result<(), Error> {
    let lease = kv.lease(Duration::from_secs(10)).await?;
    loop {
        let job = queue.claim(&lease).await?;
        println!("working on {}", String::from_utf8_lossy(job.value()));
        if resize(job.value()).await {
            let result = kv.transaction().update([b"resized/", job.value()].concat(), "done");
            job.finish_with(result).await?;
        } // a job that is dropped goes back to the queue
    }
}

async fn resize(order: &[u8]) -> bool {
    sleep(Duration::from_millis(500)).await;
    order.ends_with(b".png")
}
