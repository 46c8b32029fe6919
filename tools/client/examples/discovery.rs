//! Follows the instances that have registered under `web/`.

use raftkv_client::{AsyncClient, Error};

#[derive(serde::Deserialize)]
struct Instance {
    port: u16,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut web = AsyncClient::from_env()?.mirror("web/").await?;
    loop {
        let instances: Vec<Instance> = web.read()?.json_values().collect::<Result<_, _>>()?;
        println!("ports: {:?}", Vec::from_iter(instances.iter().map(|instance| instance.port)));
        web.changed().await?;
    }
}
