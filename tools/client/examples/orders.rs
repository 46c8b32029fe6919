//! Stores the order 7 together with its job, and then ships all waiting orders, each together with the end of its job.

use raftkv_client::{AsyncClient, Error};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?.until_settled();
    let shipping = kv.queue("shipping");
    kv.modify(["orders/7"], |keys| {
        if keys.get("orders/7")?.is_none() {
            keys.update("orders/7", "paid");
            keys.push(&shipping, "orders/7");
        }
        Ok::<_, Error>(())
    })
    .await?;

    let lease = kv.lease(Duration::from_secs(10)).await?;
    while let Some(job) = shipping.try_claim(&lease).await? {
        kv.modify(["stock"], |keys| {
            let stock: i64 = keys.json("stock")?.unwrap_or(0);
            keys.update("stock", (stock - 1).to_string());
            keys.update(job.value(), "shipped");
            keys.finish(&job);
            Ok::<_, Error>(())
        })
        .await?;
    }
    kv.close().await
}
