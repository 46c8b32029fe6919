//! Uses the crate `etcd-client` as an application would, and fails if a call has the wrong result.
//!
//! ```text
//! PROGRAM pause ENDPOINTS SECONDS ROUNDS [PASSWORD]   clients are idle between their puts
//! PROGRAM watch ENDPOINTS SECONDS                     a watch is quiet, and then gets an event
//! PROGRAM log-in-again ENDPOINTS PASSWORD             puts with an invalid token get the error that asks for a login
//! ```

use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use tokio::time::{sleep, timeout};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const CLIENTS: usize = 20;
const LAST_PUTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words[..] {
        ["pause", endpoints, seconds, rounds, ref password @ ..] => {
            pause(endpoints, seconds.parse()?, rounds.parse()?, password.first().copied()).await
        }
        ["watch", endpoints, seconds] => watch(endpoints, seconds.parse()?).await,
        ["log-in-again", endpoints, password] => log_in_again(endpoints, password).await,
        _ => Err("the arguments are wrong; see the head of main.rs".into()),
    }
}

async fn connect(endpoints: &str, password: Option<&str>) -> Result<Client, Error> {
    let mut options = ConnectOptions::new().with_timeout(TIMEOUT);
    if let Some(password) = password {
        options = options.with_user("root", password);
    }
    Client::connect(endpoints.split(',').collect::<Vec<_>>(), Some(options)).await
}

/// The crate's balancer connects to all endpoints at once. Once the fastest is ready, the others advance only by one
/// step with each later call, so a pause can begin at any stage of a connection.
async fn pause(endpoints: &str, seconds: u64, rounds: usize, password: Option<&str>) -> Outcome {
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let mut client = connect(endpoints, password).await?;
        for _ in 0..number % 3 {
            client.put("key", "first", None).await?;
        }
        clients.push(client);
    }
    let mut errors = Vec::new();
    for _ in 0..rounds {
        sleep(Duration::from_secs(seconds)).await;
        for client in &mut clients {
            errors.extend(client.put("key", "later", None).await.err());
        }
    }
    for client in &mut clients {
        for _ in 0..LAST_PUTS {
            errors.extend(client.put("key", "last", None).await.err());
        }
    }
    match errors.first() {
        Some(first) => {
            Err(format!("{} of {} puts have failed: {first}", errors.len(), CLIENTS * (rounds + LAST_PUTS)).into())
        }
        None => Ok(()),
    }
}

async fn watch(endpoints: &str, seconds: u64) -> Outcome {
    let mut stream = connect(endpoints, None).await?.watch("watched", None).await?;
    sleep(Duration::from_secs(seconds)).await;
    connect(endpoints, None).await?.put("watched", "value", None).await?;
    while let Some(response) = timeout(TIMEOUT, stream.message()).await?? {
        if !response.events().is_empty() {
            return Ok(());
        }
    }
    Err("the watch has ended without its event".into())
}

async fn log_in_again(endpoints: &str, password: &str) -> Outcome {
    let mut client = connect(endpoints, Some(password)).await?;
    for bytes in [10, 200_000, 1_400_000] {
        // A new password ends the user's tokens, even if it is the same as before.
        client.user_change_password("root", password).await?;
        for _ in 0..10 {
            match client.put("key", vec![0; bytes], None).await {
                Err(Error::GRpcStatus(status)) if status.message() == "etcdserver: invalid auth token" => {}
                other => return Err(format!("a put of {bytes} bytes with an invalid token gets {other:?}").into()),
            }
        }
        client.refresh_token().await?;
        client.put("key", vec![0; bytes], None).await?;
    }
    Ok(())
}
