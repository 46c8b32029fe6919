//! Leads without an async runtime, and asks before each round whether it still does.

use raftkv_client::{Election, Error, Lease, Settings};
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = Settings::from_env()?;
    let lease = Lease::open(settings.clone(), Duration::from_secs(10))?;
    Ok(lead(&mut Election::new(settings, b"scheduler")?, &lease)?)
}

fn lead(election: &mut Election, lease: &Lease) -> Result<(), Error> {
    if let Some(leadership) = election.campaign(lease, b"10.0.0.7:8080", Duration::MAX)? {
        while leadership.is_held() {
            println!("one round of the leader's work");
            lease.wait_lost(Duration::from_secs(1));
        }
    } // resigns here
    Ok(())
}
