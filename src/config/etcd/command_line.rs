//! Judges the command line of a running member of etcd, which may be on another host (C-219).
//!
//! The member's variables are unknown. They can add flags, but etcd lets none of them replace a flag of the command
//! line. A refusal is therefore certain if it follows from given flags alone, and not from the absence of another one.
//! `--auto-tls` counts too, because nobody gives it beside certificate files on purpose.

use std::collections::BTreeSet;
use std::path::Path;

use super::given::{Given, MemberHost};
use super::{EtcdArgs, HTTP_URLS, Translation, access, member, tls, translate};
use crate::ConfigError;

/// The flags whose URLs may differ in their schemes, unless they have the same address.
const CLIENT_URLS: [&str; 3] = ["listen-client-urls", HTTP_URLS, "listen-metrics-urls"];
/// The flags whose URLs must all have the same scheme.
const PEER_URLS: [&str; 2] = ["listen-peer-urls", "initial-advertise-peer-urls"];

/// The findings about a command line. No file, directory or host name that it mentions has been looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandLine {
    /// The names of its flags.
    pub flags: BTreeSet<String>,
    /// The reasons why raftkv would not start, whatever the other settings are.
    pub refusals: Vec<String>,
    /// A reason why raftkv would not start, unless a variable or the data directory supplies what is missing.
    pub doubt: Option<String>,
    pub warnings: Vec<String>,
    /// The value of `--config-file`. That file replaces all other flags, and the variables.
    pub file: Option<String>,
}

impl CommandLine {
    /// `words` are the arguments after the program's name.
    pub fn judge(words: &[String]) -> CommandLine {
        let args = EtcdArgs::without_variables(words.iter().map(Into::into).collect()).at(MemberHost::OtherHost);
        CommandLine { flags: args.names(), ..CommandLine::findings(&args) }
    }

    fn findings(args: &EtcdArgs) -> CommandLine {
        let refused = |refusals| CommandLine { refusals, ..CommandLine::default() };
        let given = match args.file() {
            Ok(Some(file)) => return CommandLine { file: Some(file.text), ..CommandLine::default() },
            Ok(None) => Given::collect(args),
            Err(error) => Err(error),
        };
        let given = match given {
            Ok(given) => given.beside_data(true),
            Err(error) => return refused(vec![error.to_string()]),
        };
        let of_values = refused_values(&given).map(|error| error.to_string());
        let refusals = Vec::from_iter(given.refused.iter().cloned().chain(of_values));
        if !refusals.is_empty() {
            return refused(refusals);
        }
        match translate(&given) {
            Ok(Translation { warnings, refusals, .. }) if refusals.is_empty() => {
                CommandLine { warnings, ..CommandLine::default() }
            }
            Ok(Translation { refusals, .. }) | Err(refusals) => {
                CommandLine { doubt: refusals.first().map(ConfigError::to_string), ..CommandLine::default() }
            }
        }
    }
}

/// Finds the values that etcd accepts and raftkv does not.
fn refused_values(given: &Given) -> impl Iterator<Item = ConfigError> + '_ {
    let url_flags = CLIENT_URLS.into_iter().chain(PEER_URLS).chain(["advertise-client-urls"]);
    // A relative path is comparable only with another one, because the member's working directory is unknown.
    let is_absolute = |flag| given.get(flag).map(|dir| Path::new(&dir.text).is_absolute());
    let are_comparable = is_absolute("data-dir") == is_absolute("wal-dir");
    let has_https = |flags: &[&str]| {
        flags.iter().any(|flag| member::urls(given, flag, "").is_ok_and(|urls| urls.iter().any(|url| url.is_https)))
    };
    let results = [
        tls::check_auto_tls(given, tls::AUTO_FOR_CLIENTS, has_https(&CLIENT_URLS)),
        tls::check_auto_tls(given, tls::AUTO_FOR_PEERS, has_https(&PEER_URLS)),
        given.parsed("initial-cluster", member::initial_cluster).map(drop),
        given.parsed("auth-token", access::tokens).map(drop),
        given.parsed("cipher-suites", tls::suites).map(drop),
        if are_comparable { member::check_wal_dir(given) } else { Ok(()) },
    ];
    url_flags.map(|flag| check_urls(given, flag)).chain(results).filter_map(Result::err)
}

fn check_urls(given: &Given, flag: &str) -> Result<(), ConfigError> {
    let urls = member::urls(given, flag, "")?;
    let mut pairs = urls.iter().filter(|url| url.is_https).flat_map(|https| {
        let plain = urls.iter().filter(|url| !url.is_https);
        plain.map(move |http| (http, https))
    });
    let (conflict, remedy) = match flag {
        _ if PEER_URLS.contains(&flag) => (pairs.next(), "give all peer URLs one scheme"),
        _ if CLIENT_URLS.contains(&flag) => {
            (pairs.find(|(http, https)| http.address == https.address), "give each its own port")
        }
        _ => return Ok(()),
    };
    conflict.map_or(Ok(()), |(http, https)| {
        crate::refuse(format!("{} has both {} and {}: {remedy}", given.source(flag), http.text, https.text))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(line: &str) -> CommandLine {
        let found = CommandLine::judge(&Vec::from_iter(line.split_whitespace().map(str::to_owned)));
        CommandLine { flags: BTreeSet::new(), ..found }
    }

    #[test]
    fn a_flag_that_no_variable_can_save_is_refused_as_at_a_start_c219() {
        for line in [
            "--no-such-flag",
            "--proxy on",
            "--tls-max-version TLS1.2",
            "--data-dir /data --wal-dir /fast",
            "--listen-metrics-urls unix://socket:0",
            "--listen-metrics-urls http://127.0.0.1:7,https://127.0.0.1:7",
            "--listen-peer-urls http://127.0.0.1:7,https://127.0.0.1:8",
            "--auth-token jwt,pub-key=k",
            "--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA",
            "--listen-metrics-urls https://127.0.0.1:7 --auto-tls",
            "--listen-peer-urls https://127.0.0.1:7 --initial-advertise-peer-urls https://127.0.0.1:7 --peer-auto-tls",
        ] {
            assert_eq!(judged(line).refusals.len(), 1, "{line}");
            let mut args = crate::ServeArgs::new(None, crate::Settings::default(), Vec::new(), Vec::new());
            args.etcd = Some(EtcdArgs::without_variables(line.split(' ').map(Into::into).collect()));
            assert!(crate::load(args).is_err(), "{line}");
        }
        assert_eq!(judged("--proxy on --data-dir /data --wal-dir /fast --auth-token jwt").refusals.len(), 3);
    }

    #[test]
    fn a_refusal_that_depends_on_an_absent_flag_is_only_a_doubt_c219() {
        for line in [
            "--wal-dir /data/wal",
            "--data-dir data --wal-dir /home/data/wal",
            "--listen-metrics-urls https://127.0.0.1:7",
        ] {
            let found = judged(line);
            assert!(found.refusals.is_empty() && found.doubt.is_some(), "{line}: {found:?}");
        }
        assert!(judged("--max-txn-ops 100000000").warnings[0].starts_with("--max-txn-ops is beyond"));
    }

    #[test]
    fn nothing_is_looked_up_on_this_host_c219() {
        let named = "--name a --initial-advertise-peer-urls http://a.invalid:7 --initial-cluster a=http://b.invalid:7";
        assert_eq!(judged(&format!("{named} --discovery-srv example.invalid")), CommandLine::default());
        let files = judged("--peer-cert-file /absent --peer-key-file /absent --peer-trusted-ca-file /absent");
        assert!(files.warnings.iter().all(|warning| !warning.contains("/absent")), "{files:?}");
        let with_file = CommandLine { file: Some("/absent".to_owned()), ..CommandLine::default() };
        assert_eq!(judged("--config-file /absent --proxy on"), with_file);
    }
}
