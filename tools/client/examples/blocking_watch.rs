//! Follows a prefix without an async runtime, and resumes after an outage.

use raftkv_client::{Error, Event, Settings, Start, Watch, WatchOptions};
use std::time::Duration;

fn main() -> Result<(), Error> {
    follow(Settings::from_env()?)
}

fn follow(settings: Settings) -> Result<(), Error> {
    let mut options = WatchOptions::default();
    (options.from, options.to, options.start) = (b"app/".to_vec(), b"app0".to_vec(), Start::State);
    let mut watch = Watch::new(settings.endpoints, options);
    loop {
        match watch.next(Duration::from_secs(60)) {
            Ok(Some(Event::Reset)) => println!("forget what was known; all keys follow"),
            Ok(Some(Event::Written { key, entry })) => {
                println!("{} is {}", String::from_utf8_lossy(&key), entry.text())
            }
            Ok(Some(Event::Removed { key, .. })) => println!("{} is gone", String::from_utf8_lossy(&key)),
            Ok(_) => {}
            Err(error) if error.denial().is_some() => return Err(error),
            Err(error) => {
                eprintln!("trying again: {error}");
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    }
}
