//! Connects with its own timeout and a client certificate.

use raftkv_client::{Access, AsyncClient, Settings, Tls};
use std::{fs, time::Duration};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = Settings { timeout: Duration::from_secs(10), ..Settings::from_env()? };
    let tls =
        Tls::new(&fs::read("pki/ca.crt")?)?.with_certificate(&fs::read("pki/app1.crt")?, &fs::read("pki/app1.key")?)?;
    let kv = AsyncClient::with_access(settings, Access::default().with_tls(tls))?;
    kv.update("app1/port", "80").await?;
    Ok(())
}
