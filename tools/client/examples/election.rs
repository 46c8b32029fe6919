//! Works while it leads. It stops when its key is removed or the cluster loses its majority, and then campaigns again.

use raftkv_client::{AsyncClient, Error};
use std::time::Duration;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let election = AsyncClient::from_env()?.election("scheduler");
    loop {
        match election.campaign("10.0.0.7:8080", Duration::from_secs(10)).await {
            Ok(leadership) => tokio::select! {
                biased; // after a pause of this process, the loss is noticed before any more work is done
                _ = leadership.lost() => println!("no longer the leader"),
                _ = schedule() => {}
            },
            Err(error) => eprintln!("cannot campaign: {error}"),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn schedule() {
    loop {
        println!("one round of the leader's work");
        sleep(Duration::from_secs(1)).await;
    }
}
