//! Moves money between two accounts. Any number of these programs can run at once.

use raftkv_client::{AsyncClient, Error, to_json};
use serde::{Deserialize, Serialize};

#[derive(Default, Deserialize, Serialize)]
struct Account {
    balance: u64,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?;
    let is_paid = transfer(&kv, "accounts/ann", "accounts/bob", 30).await?;
    let ann: Account = kv.get_json("accounts/ann").await?.unwrap_or_default();
    println!("{}; ann has {}", if is_paid { "paid" } else { "declined" }, ann.balance);
    Ok(())
}

async fn transfer(kv: &AsyncClient, from: &str, to: &str, amount: u64) -> Result<bool, Error> {
    kv.modify([from, to], |keys| {
        let payer: Account = keys.json(from)?.unwrap_or_default();
        let Some(balance) = payer.balance.checked_sub(amount) else { return Ok(false) };
        keys.update(from, to_json(&Account { balance })?);
        let payee: Account = keys.json(to)?.unwrap_or_default();
        keys.update(to, to_json(&Account { balance: payee.balance + amount })?);
        Ok(true)
    })
    .await
}
