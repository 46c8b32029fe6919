//! etcdctl's flags and variables, for the commands that connect to etcd. Each option comes from the first of these: a
//! flag of either program, etcdctl's variable, and raftkv's variable.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use client::{Access, Tls, TlsError};
use notation::{duration, items, unquoted};

use super::access::{self, invalid};
use super::password;
use crate::args::Globals;
use crate::output::report::Report;

const HEADING: &str = "Options of etcdctl";
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// The CAs of the system, on Debian and on Fedora.
const SYSTEM_CAS: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// The flags of etcdctl that raftkv's common options lack.
#[derive(Args, Clone)]
pub struct EtcdctlArgs {
    /// Use TLS, and trust the CAs in this file [default for https: the system's]
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    cacert: Option<String>,
    /// Client certificate
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    cert: Option<String>,
    /// Key of the client certificate
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    key: Option<String>,
    /// Password of --user, which also takes NAME:PASSWORD
    #[arg(long, help_heading = HEADING, allow_hyphen_values = true)]
    password: Option<String>,
    /// The same as --timeout
    #[arg(long, help_heading = HEADING, value_name = "TIME")]
    command_timeout: Option<String>,
    /// Time limit for connecting [default: --timeout]
    #[arg(long, help_heading = HEADING, value_name = "TIME")]
    dial_timeout: Option<String>,
    #[arg(long, hide = true)]
    insecure_skip_tls_verify: bool,
}

/// The way to a cluster of etcd.
pub struct EtcdTarget {
    /// The given endpoints, each with its scheme.
    pub urls: Vec<String>,
    /// Whether a flag or a variable has named them.
    are_named: bool,
    /// The login, without TLS.
    pub login: Access,
    /// The settings for URLs with `https`.
    pub tls: Option<Tls>,
    pub dial_timeout: Duration,
    pub timeout: Duration,
}

impl EtcdTarget {
    /// Gives raftkv's own client the credentials, and the endpoints if they were named. The default endpoint counts only
    /// if raftkv `is_there`, no profile has endpoints, and there are credentials: without them, the socket allows more.
    pub fn apply_to(&self, globals: &mut Globals, is_there: bool) {
        let has_credentials = self.tls.is_some() || self.login.user().is_some();
        let has_endpoints = self.are_named || is_there && has_credentials && globals.endpoints.is_empty();
        if has_endpoints {
            let addresses = self.urls.iter().filter_map(|url| protocol::roster::address(url));
            globals.set_endpoints(addresses.collect(), "--endpoints".to_owned());
        }
        globals.access.replace(self.login.clone(), self.tls.clone().filter(|_| has_endpoints));
    }
}

/// The value of an option, and the flag or variable that has it.
struct Given {
    source: String,
    text: String,
}

impl EtcdctlArgs {
    /// Whether the options name a profile or an admin socket, which etcd cannot have.
    pub fn are_for_raftkv(globals: &Globals, matches: &ArgMatches) -> bool {
        is_chosen_by_profile(globals, matches) || globals.given_endpoints().iter().any(|it| it.starts_with("unix:"))
    }

    /// Reads the files and the password. On failure, prints the error and returns the exit code.
    pub fn target(&self, globals: &Globals, matches: &ArgMatches) -> Result<EtcdTarget, ExitCode> {
        self.load(globals, matches).map_err(|report| report.show(globals.output))
    }

    fn load(&self, globals: &Globals, matches: &ArgMatches) -> Result<EtcdTarget, Report> {
        if self.insecure_skip_tls_verify {
            let hint = "give etcd's CA to --cacert, and if need be a name of its certificate to --tls-server-name";
            return Err(Report::usage("raftkv always verifies a server's certificate").with_hint(hint));
        }
        // Whoever names a profile expects it to choose the cluster, and must not freeze another one.
        if is_chosen_by_profile(globals, matches) {
            return Err(Report::usage("`raftkv move` reads no profile").with_hint("name etcd with --endpoints"));
        }
        let named = given(matches, &["endpoints"]);
        let are_named = named.is_some();
        let endpoints = named.map_or(DEFAULT_ENDPOINT.to_owned(), |given| given.text);
        let tls = tls(matches, endpoints.contains("https://"))?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let urls: Vec<String> =
            items(unquoted(&endpoints)).into_iter().map(|endpoint| url(endpoint, scheme)).collect::<Result<_, _>>()?;
        if urls.is_empty() {
            return Err(Report::usage("no endpoints; write for example --endpoints https://10.0.0.1:2379"));
        }
        let time = |ids: &[&str], default| match given(matches, ids) {
            Some(Given { source, text }) => {
                duration(&text, !source.starts_with('-')).map_err(|why| Report::usage(format!("{source}: {why}")))
            }
            None => Ok(default),
        };
        let timeout = time(&["command_timeout", "timeout"], globals.timeout())?;
        let dial_timeout = time(&["dial_timeout"], timeout)?;
        Ok(EtcdTarget { urls, are_named, login: login(matches)?, tls, dial_timeout, timeout })
    }
}

fn is_chosen_by_profile(globals: &Globals, matches: &ArgMatches) -> bool {
    let has_profile = globals.profile.as_deref().is_some_and(|profile| profile != Path::new("none"));
    has_profile && matches.value_source("endpoints") != Some(ValueSource::CommandLine)
}

/// Finds an option by the ids of its flags, of which the first is etcdctl's.
fn given(matches: &ArgMatches, ids: &[&str]) -> Option<Given> {
    let parsed = |wanted: ValueSource| {
        let id = ids.iter().find(|id| matches.value_source(id) == Some(wanted))?;
        let values: Vec<_> = matches.get_raw(id)?.map(|value| value.to_string_lossy()).collect();
        let source = match wanted {
            ValueSource::CommandLine => format!("--{}", id.replace('_', "-")),
            _ => format!("RAFTKV_{}", id.to_uppercase()),
        };
        Some(Given { source, text: values.join(",") })
    };
    let of_etcdctl = || variable(format!("ETCDCTL_{}", ids[0].to_uppercase()));
    parsed(ValueSource::CommandLine).or_else(of_etcdctl).or_else(|| parsed(ValueSource::EnvVariable))
}

fn variable(name: String) -> Option<Given> {
    let text = std::env::var(&name).ok().filter(|text| !text.is_empty())?;
    Some(Given { source: name, text })
}

fn url(endpoint: &str, scheme: &str) -> Result<String, Report> {
    let trimmed = endpoint.trim_end_matches('/');
    let url = if trimmed.contains("://") { trimmed.to_owned() } else { format!("{scheme}://{trimmed}") };
    let wrong = || Report::usage(format!("`{endpoint}` is not an endpoint of etcd, such as https://10.0.0.1:2379"));
    protocol::roster::address(&url).map(|_| url).ok_or_else(wrong)
}

fn tls(matches: &ArgMatches, has_https: bool) -> Result<Option<Tls>, Report> {
    let ca = given(matches, &["cacert", "tls_ca"]);
    let certificate = given(matches, &["cert", "tls_cert"]);
    if ca.is_none() && certificate.is_none() && !has_https {
        return Ok(None);
    }
    let of_system = || {
        let path = SYSTEM_CAS.into_iter().find(|path| Path::new(path).exists())?;
        Some(Given { source: "the system's CAs in".to_owned(), text: path.to_owned() })
    };
    let ca = ca.or_else(|| variable("SSL_CERT_FILE".to_owned())).or_else(of_system);
    let ca = ca.ok_or_else(|| Report::usage("TLS needs --cacert, the CA of etcd's certificates"))?;
    let read = |file: &Given| access::read(&file.source, Path::new(&file.text));
    let refuse = |file: &Given, error: TlsError| invalid(&file.source, Path::new(&file.text), error);
    let mut tls = Tls::new(&read(&ca)?).map_err(|error| refuse(&ca, error))?;
    // raftkv's other commands find the key beside the certificate, or in its file.
    let beside = |certificate: &Given| {
        let key = Some(Path::new(&certificate.text).with_extension("key")).filter(|key| key.exists());
        let text = key.map_or(certificate.text.clone(), |key| key.display().to_string());
        Given { source: "the key of --tls-cert".to_owned(), text }
    };
    let key = given(matches, &["key", "tls_key"]);
    let is_raftkvs = |certificate: &&Given| certificate.source.to_lowercase().contains("tls");
    let key = key.or_else(|| certificate.as_ref().filter(is_raftkvs).map(beside));
    match (certificate, key) {
        (Some(certificate), Some(key)) => {
            tls = tls.with_certificate(&read(&certificate)?, &read(&key)?).map_err(|error| match error {
                TlsError::Key(_) => refuse(&key, error),
                _ => refuse(&certificate, error),
            })?;
        }
        (Some(certificate), None) => return Err(Report::usage(format!("{} needs --key", certificate.source))),
        (None, Some(key)) => return Err(Report::usage(format!("{} needs --cert", key.source))),
        (None, None) => {}
    }
    if let Some(name) = matches.get_one::<String>("tls_server_name") {
        tls = tls.with_server_name(name).map_err(|error| Report::usage(format!("--tls-server-name: {error}")))?;
    }
    Ok(Some(tls))
}

fn login(matches: &ArgMatches) -> Result<Access, Report> {
    let Some(Given { text: user, .. }) = given(matches, &["user"]) else { return Ok(Access::default()) };
    let log_in = |name: &str, password: &[u8]| Access::default().with_login(name, password);
    // As in etcdctl, a name may contain a colon if the password is given separately.
    let access = if let Some(password) = given(matches, &["password"]) {
        log_in(&user, password.text.as_bytes())
    } else if let Some((name, password)) = user.split_once(':') {
        log_in(name, password.as_bytes())
    } else if let Some(file) = matches.get_one::<PathBuf>("password_file") {
        log_in(&user, &password::from_file("--password-file", file)?)
    } else if let Some(password) = variable("RAFTKV_PASSWORD".to_owned()) {
        log_in(&user, password.text.as_bytes())
    } else {
        let otherwise = "give it with --password-file or ETCDCTL_PASSWORD";
        log_in(&user, &password::prompt(&format!("Password for {user}: "), otherwise)?)
    };
    Ok(if matches.get_flag("allow_unencrypted_password") { access.allow_unencrypted_password() } else { access })
}
