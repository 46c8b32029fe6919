//! Reserves one of three seats: reads a counter, decrements it with compare-and-set, and resolves an unknown outcome.
//!
//! ```text
//! raftkv dev start
//! cargo run -p raftkv-client --example reserve
//! ```

use raftkv_client::{Client, Effect, Error, Fate, Index, More, Settings, Status};

const SEATS: &[u8] = b"seats";

/// Reserves a seat and returns the number of remaining seats, or `None` if no seat was free.
pub fn reserve(client: &mut Client) -> Result<Option<u64>, Error> {
    loop {
        // Revision 0: the key must not exist yet.
        let (free, revision) = match client.get(SEATS)? {
            Some(entry) => (String::from_utf8_lossy(&entry.value).parse().unwrap_or(0), entry.revision),
            None => (3_u64, Index(0)),
        };
        let Some(left) = free.checked_sub(1) else { return Ok(None) };
        match client.compare_and_set(SEATS, revision, left.to_string().as_bytes()) {
            Ok(_) => return Ok(Some(left)),
            // Another client changed the counter first: read it again.
            Err(error) if error.status == Status::ConditionFailed => {}
            Err(error) if error.effect == Effect::Unknown => {
                let More::Number(number) = error.more else { return Err(error) };
                match client.outcome(number)? {
                    Fate::Executed(answer) if answer.effect == Effect::Applied => return Ok(Some(left)),
                    // The query has settled the outcome: the write changed nothing and never will, so it is safe to start over.
                    Fate::Executed(_) | Fate::Never => {}
                    _ => return Err(error),
                }
            }
            // The write was definitely not applied.
            Err(error) => return Err(error),
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut client = Client::new(Settings::from_env()?)?;
    match reserve(&mut client)? {
        Some(left) => println!("reserved; {left} left"),
        None => println!("all seats are taken"),
    }
    Ok(())
}
