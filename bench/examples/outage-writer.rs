//! The Rust client of `bench/measure outages`. It writes the key on each line of its input, and answers with a line:
//! `ok`, or the error. The environment names the cluster, and an argument may give the timeout in milliseconds.

use std::error::Error;
use std::time::Duration;

use client::{Access, AsyncClient, Settings};

fn main() -> Result<(), Box<dyn Error>> {
    let mut settings = Settings::from_env()?;
    if let Some(milliseconds) = std::env::args().nth(1) {
        settings.timeout = Duration::from_millis(milliseconds.parse()?);
    }
    let kv = AsyncClient::with_access(settings, Access::from_env()?)?;
    for key in std::io::stdin().lines() {
        match pollster::block_on(kv.update(key?, "value")) {
            Ok(_) => println!("ok"),
            Err(error) => println!("{}", error.to_string().replace('\n', " ")),
        }
    }
    Ok(())
}
