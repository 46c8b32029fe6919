//! The flags for TLS and logins, and the hints when access is denied.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

use clap::Args;
use client::{Access, Denial, Tls, TlsError};
use notation::{decode, existing_or_intended, truth, unquoted, variable_or_flag};

use crate::connection::password;
use crate::output::report::Report;

/// The help heading of these flags.
pub(crate) const HEADING: &str = "Access options";

/// Flags of every command that connects. The three PEM flags have the same ids and types as the settings that override them in `serve`.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessArgs {
    /// Use TLS, and trust the CAs in this PEM file
    #[arg(long, global = true, help_heading = HEADING, env = "RAFTKV_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Client certificate, which identifies the user
    #[arg(long, global = true, help_heading = HEADING, env = "RAFTKV_TLS_CERT", hide_env_values = true, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Key of the client certificate [default: NAME.key next to NAME.crt, else the certificate file]
    #[arg(long, global = true, help_heading = HEADING, env = "RAFTKV_TLS_KEY", hide_env_values = true, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Name expected in the nodes' certificates [default: the endpoint's host]
    #[arg(long, global = true, help_heading = HEADING, env = "RAFTKV_TLS_SERVER_NAME", value_name = "NAME")]
    tls_server_name: Option<String>,
    /// Log in, with the password from --password-file, RAFTKV_PASSWORD or a prompt
    #[arg(long, global = true, help_heading = HEADING, env = "RAFTKV_USER", value_name = "NAME")]
    user: Option<String>,
    /// File with the password of --user
    #[arg(long, global = true, help_heading = HEADING, env = "RAFTKV_PASSWORD_FILE", hide_env_values = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Allow sending the password without TLS to addresses other than loopback
    #[arg(long, global = true, help_heading = HEADING, env = "RAFTKV_ALLOW_UNENCRYPTED_PASSWORD", value_parser = variable_or_flag(parse_truth))]
    allow_unencrypted_password: bool,
    /// The names in errors of the options that came from a variable or the profile.
    #[arg(skip)]
    origins: BTreeMap<&'static str, String>,
    /// The cached credentials, so that a command with several clients reads its files and prompts only once.
    #[arg(skip)]
    loaded: OnceLock<Access>,
}

/// A user name and password.
type Login = (String, Vec<u8>);
/// A file's inode, size and change time, used to detect that it was replaced or modified.
type Stamp = (u64, u64, i64, i64);

fn stamp(path: &Path) -> Option<Stamp> {
    let file = existing_or_intended(path, true).ok()?.metadata().ok().filter(|file| file.is_file())?;
    Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

impl AccessArgs {
    /// Loads the credential files and the password. If a file changes later, it is read again for the next connection.
    pub(crate) fn load(&self) -> Result<Access, Report> {
        if let Some(access) = self.loaded.get() {
            return Ok(access.clone());
        }
        let stamps = self.stamps();
        let login = self.login()?;
        let mut access = self.assemble(self.tls()?, login.as_ref());
        if !stamps.is_empty() {
            let (flags, last) = (self.clone(), Mutex::new((stamps, access.clone())));
            access = access.renewed_by(move || {
                let (mut last, stamps) = (last.lock().unwrap_or_else(PoisonError::into_inner), flags.stamps());
                // During a renewal, the certificate and key files may briefly not match. Keep the last valid credentials if loading fails.
                if let Some(Ok(renewed)) = (stamps != last.0).then(|| flags.reread(login.as_ref(), &last.1)) {
                    *last = (stamps, renewed);
                }
                last.1.clone()
            });
        }
        Ok(self.loaded.get_or_init(|| access).clone())
    }

    /// Uses the login of `login` and `tls` instead of those of the flags, as far as they are present.
    pub(crate) fn replace(&mut self, login: Access, tls: Option<Tls>) {
        if tls.is_none() && login.user().is_none() {
            return;
        }
        // `load` reports a file that cannot be read.
        let Ok(tls) = tls.map_or_else(|| self.tls(), |tls| Ok(Some(tls))) else { return };
        let login = login.user().zip(login.password()).map(|(user, password)| (user.to_owned(), password.to_vec()));
        let Ok(login) = login.map_or_else(|| self.login(), |login| Ok(Some(login))) else { return };
        self.loaded = OnceLock::from(self.assemble(tls, login.as_ref()));
    }

    fn assemble(&self, tls: Option<Tls>, login: Option<&Login>) -> Access {
        let mut access = tls.map_or_else(Access::default, |tls| Access::default().with_tls(tls));
        if let Some((user, password)) = login {
            access = access.with_login(user, password);
        }
        if self.allow_unencrypted_password {
            access = access.allow_unencrypted_password();
        }
        access
    }

    /// Reads the regular files again. Credentials from a pipe, a variable or the prompt are kept.
    fn reread(&self, login: Option<&Login>, last: &Access) -> Result<Access, Report> {
        let is_file = |path: &PathBuf| stamp(path).is_some();
        let login = if self.password_file.as_ref().is_some_and(is_file) { self.login()? } else { login.cloned() };
        let tls = if self.tls_files().all(|path| is_file(&path)) { self.tls()? } else { last.tls().cloned() };
        Ok(self.assemble(tls, login.as_ref()))
    }

    /// Returns the [`Stamp`] of each regular file that holds credentials.
    fn stamps(&self) -> Vec<Stamp> {
        self.tls_files().chain(self.password_file.clone()).filter_map(|path| stamp(&path)).collect()
    }

    fn tls_files(&self) -> impl Iterator<Item = PathBuf> {
        [self.tls_ca.clone(), self.tls_cert.clone(), self.key_file()].into_iter().flatten()
    }

    fn key_file(&self) -> Option<PathBuf> {
        let certificate = self.tls_cert.as_ref()?;
        let beside = || existing_or_intended(&certificate.with_extension("key"), true).ok().filter(|key| key.exists());
        Some(self.tls_key.clone().or_else(beside).unwrap_or_else(|| certificate.clone()))
    }

    /// Whether the client identifies itself, by a login or a certificate.
    pub(crate) fn has_credentials(&self) -> bool {
        self.user.is_some() || self.tls_cert.is_some()
    }

    pub(crate) fn has_user(&self) -> bool {
        self.user.is_some()
    }

    /// Records how errors name the option `key`. `None` means by its flag.
    pub(crate) fn set_origin(&mut self, key: &'static str, name: Option<String>) {
        match name {
            Some(name) => self.origins.insert(key, name),
            None => self.origins.remove(key),
        };
    }

    /// Returns an option's name as the user wrote it: `--tls-ca`, `RAFTKV_TLS_CA`, or `tls-ca (default.toml)`.
    fn name(&self, key: &str) -> String {
        self.origins.get(key).cloned().unwrap_or_else(|| format!("--{key}"))
    }

    /// Sets or clears the option `key` for a profile in `directory`, against which relative paths are resolved.
    pub(crate) fn set(&mut self, key: &str, value: Option<String>, directory: &Path) {
        let path =
            value.as_ref().map(|value| if value.starts_with('~') { value.into() } else { directory.join(value) });
        match key {
            "tls-ca" => self.tls_ca = path,
            "tls-cert" => self.tls_cert = path,
            "tls-key" => self.tls_key = path,
            "password-file" => self.password_file = path,
            "tls-server-name" => self.tls_server_name = value,
            "user" => self.user = value,
            "allow-unencrypted-password" => self.allow_unencrypted_password = value.is_some(),
            _ => unreachable!("{key} is not an option for access"),
        }
    }

    /// Returns settings without a login, ignoring the environment variables.
    pub(crate) fn anonymous(ca: Option<PathBuf>) -> Result<Self, Report> {
        let flags = Self::default().trusting(ca);
        Ok(Self { loaded: flags.assemble(flags.tls()?, None).into(), ..flags })
    }

    /// Returns the same credentials for a cluster with the given CA, or without TLS for `None`.
    pub(crate) fn trusting(&self, ca: Option<PathBuf>) -> Self {
        let (tls_cert, tls_key) =
            if ca.is_some() { (self.tls_cert.clone(), self.tls_key.clone()) } else { (None, None) };
        Self { tls_ca: ca, tls_cert, tls_key, tls_server_name: None, loaded: OnceLock::new(), ..self.clone() }
    }

    fn tls(&self) -> Result<Option<Tls>, Report> {
        let [ca_name, cert_name, key_name] = ["tls-ca", "tls-cert", "tls-key"].map(|key| self.name(key));
        if self.tls_key.is_some() && self.tls_cert.is_none() {
            return Err(
                Report::usage(format!("{key_name} needs --tls-cert")).with_hint(hint(Denial::ClientCertificate))
            );
        }
        let Some(ca) = &self.tls_ca else {
            if self.tls_cert.is_some() || self.tls_server_name.is_some() {
                return Err(Report::usage(format!("{cert_name} and {} need --tls-ca", self.name("tls-server-name")))
                    .with_hint(hint(Denial::TlsRequired)));
            }
            return Ok(None);
        };
        let mut tls = Tls::new(&read(&ca_name, ca)?).map_err(|error| invalid(&ca_name, ca, error))?;
        if let Some((certificate, key)) = self.tls_cert.as_ref().zip(self.key_file()) {
            let chain = read(&cert_name, certificate)?;
            tls = tls.with_certificate(&chain, &read(&key_name, &key)?).map_err(|error| match error {
                TlsError::Key(_) => invalid(&key_name, &key, error),
                _ => invalid(&cert_name, certificate, error),
            })?;
        }
        if let Some(name) = &self.tls_server_name {
            tls = tls
                .with_server_name(unquoted(name))
                .map_err(|error| Report::usage(format!("{}: {error}", self.name("tls-server-name"))))?;
        }
        Ok(Some(tls))
    }

    fn login(&self) -> Result<Option<Login>, Report> {
        let variable = std::env::var_os("RAFTKV_PASSWORD");
        let Some(user) = &self.user else {
            if self.password_file.is_some() || variable.is_some() {
                let hint = "name the user with --user or RAFTKV_USER; to set a password with `raftkv user`, use --new-password-file";
                return Err(Report::usage(format!("{} and RAFTKV_PASSWORD need --user", self.name("password-file")))
                    .with_hint(hint));
            }
            return Ok(None);
        };
        let user = crate::security::user::parse_name(unquoted(user))
            .map_err(|why| Report::usage(format!("{}: {why}", self.name("user"))))?;
        let password = match (&self.password_file, variable) {
            (Some(file), _) => password::from_file(&self.name("password-file"), file)?,
            (None, Some(variable)) => password::from_line("RAFTKV_PASSWORD", &variable.into_vec())?,
            (None, None) => {
                password::prompt(&format!("Password for {user}: "), "give it with --password-file or RAFTKV_PASSWORD")?
            }
        };
        Ok(Some((user, password)))
    }
}

/// Reads the small file given with `flag`. A system's complete CA bundle is about a quarter of the limit.
pub(crate) fn read(flag: &str, path: &Path) -> Result<Vec<u8>, Report> {
    if path.to_string_lossy().contains("-----BEGIN") {
        return Err(Report::usage(format!("{flag} takes the name of a file, not its contents")));
    }
    let path = existing_or_intended(path, true).map_err(|why| Report::usage(format!("{flag}: {why}")))?;
    File::open(&path).and_then(|file| notation::read_at_most(file, 1)).map_err(|error| invalid(flag, &path, error))
}

/// Reads a PEM file for the commands that issue and revoke certificates, whose parsers need UTF-8 without a mark.
pub(crate) fn read_pem(flag: &str, path: &Path) -> Result<Vec<u8>, Report> {
    let text = decode(&read(flag, path)?).map_err(|(line, why)| invalid(flag, path, format!("line {line}: {why}")))?;
    Ok(text.into_bytes())
}

pub(super) fn invalid(flag: &str, path: &Path, why: impl std::fmt::Display) -> Report {
    Report::usage(format!("{flag} {}: {why}", path.display())).with_hint("fix that file or name another")
}

fn parse_truth(text: &str, _: bool) -> Result<bool, String> {
    truth(text).map_err(|_| format!("`{text}` is neither true nor false"))
}

/// Returns the error code of a denial, for scripts.
pub(crate) fn name(denial: Denial) -> &'static str {
    match denial {
        Denial::TlsRequired => "TLS_REQUIRED",
        Denial::TlsUnavailable => "TLS_UNAVAILABLE",
        Denial::NodeAuthority | Denial::NodeName | Denial::NodeCertificate => "NODE_CERTIFICATE",
        Denial::ClientCertificate => "CLIENT_CERTIFICATE",
        Denial::Handshake => "TLS_HANDSHAKE",
        Denial::UnencryptedPassword => "UNENCRYPTED_PASSWORD",
        Denial::Login => "LOGIN_FAILED",
        _ => "DENIED",
    }
}

/// Returns the remedy for a denial, in terms of command-line flags.
pub(crate) fn hint(denial: Denial) -> &'static str {
    match denial {
        Denial::TlsRequired => {
            "give the cluster's CA certificate with --tls-ca or RAFTKV_TLS_CA; for `raftkv dev --tls` it is raftkv-dev/tls/ca.crt"
        }
        Denial::TlsUnavailable => {
            "omit --tls-ca and RAFTKV_TLS_CA, or enable `tls` on the node; if TLS is enabled, its server log shows why it closes connections"
        }
        Denial::NodeAuthority => "--tls-ca must contain the CA that issued the node's certificate",
        Denial::NodeName => "use one of the certificate's names in --endpoints, or as --tls-server-name",
        Denial::ClientCertificate => {
            "--tls-cert must name a certificate issued by the cluster's CA; `raftkv certificate new NAME` issues one"
        }
        Denial::UnencryptedPassword => {
            "use --tls-ca, or --allow-unencrypted-password if the network itself is encrypted"
        }
        Denial::Login => "check --user and the password; an administrator sets a new one with `raftkv user password`",
        Denial::Permission => {
            "`raftkv user whoami` shows your permissions; --user or --tls-cert selects the user; `raftkv user grant` adds permissions"
        }
        Denial::BeyondSocket => {
            "use --endpoints unix:DATA-DIRECTORY on that node's machine, or give an administrator's credentials"
        }
        other => other.remedy(),
    }
}
