//! Pushes exactly one job, whatever fails meanwhile.

use raftkv_client::{AsyncClient, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?.until_settled();
    let job = kv.queue("reports").push("daily").await?;
    println!("pushed {}", String::from_utf8_lossy(&job));
    Ok(())
}
