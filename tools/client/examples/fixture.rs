//! Gives each test its own node on free ports. It needs `raftkv` on the `PATH`, and the crate `serde_json`.
//!
//! A shell removes the node when its input is closed, so the node also ends if the test's process is killed.

use raftkv_client::{AsyncClient, Error};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

const KEEPER: &str = r#"dir=$(mktemp -d) || exit
raftkv dev start --dir "$dir" --nodes 1 --base-port 0 -o json && read -r _
raftkv dev stop --dir "$dir" > /dev/null; rm -rf "$dir""#;

struct Server {
    keeper: Child,
    dir: String,
}

impl Server {
    fn start() -> (Server, AsyncClient) {
        // Ctrl-C must not reach the shell, so it gets a process group of its own.
        let mut keeper = Command::new("sh")
            .args(["-c", KEEPER])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let line = BufReader::new(keeper.stdout.take().unwrap()).lines().next().expect("the node starts").unwrap();
        let started: serde_json::Value = serde_json::from_str(&line).unwrap();
        let server = Server { keeper, dir: started["dir"].as_str().expect(&line).to_owned() };
        (server, AsyncClient::new(started["endpoints"][0].as_str().unwrap()).unwrap())
    }

    fn dev(&self, arguments: &[&str]) {
        let output = Command::new("raftkv").args(["dev", "--dir", &self.dir]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.keeper.wait().unwrap(); // closes the shell's input first
    }
}

#[tokio::test]
async fn a_counter_survives_a_restart() -> Result<(), Error> {
    let (server, kv) = Server::start();
    kv.increment("visits", 1).await?;
    server.dev(&["restart", "0"]);
    assert_eq!(kv.increment("visits", 1).await?.0, 2);
    Ok(())
}
