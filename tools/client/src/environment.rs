//! Endpoints, TLS and logins from the `RAFTKV_*` variables that the command line uses. An empty variable counts as unset.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "credentials are in files")]

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use protocol::password::PASSWORD_BYTES_MAX;

use crate::access::Access;
use crate::address::{check_endpoint, split_endpoints};
use crate::error::Error;
use crate::limits::CREDENTIAL_BYTES_MAX;
use crate::pipeline::Settings;
use crate::tls::{Tls, TlsError};

/// The first node of `raftkv dev`, and a node with the default settings on this machine.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:7400";

/// Looks up a variable by its name.
#[derive(Clone, Copy)]
struct Variables<'a>(&'a dyn Fn(&str) -> Option<OsString>);

/// The access settings from the variables. The files have not been read yet.
struct Credentials {
    ca: Option<NamedFile>,
    /// The client's certificate and its key.
    identity: Option<(NamedFile, NamedFile)>,
    server_name: Option<String>,
    login: Option<(String, Password)>,
    allows_unencrypted_password: bool,
}

enum Password {
    File(NamedFile),
    Given(Vec<u8>),
}

/// A file, and the variable that errors name for it.
struct NamedFile {
    variable: &'static str,
    path: PathBuf,
}

impl Settings {
    /// Returns the default settings for the nodes in `RAFTKV_ENDPOINTS`, or for 127.0.0.1:7400 without that variable.
    /// Fails if any endpoint is malformed.
    pub fn from_env() -> Result<Self, Error> {
        Variables(&|name| std::env::var_os(name)).endpoints().map(Self::new)
    }
}

impl Access {
    /// Returns the TLS settings and credentials that these variables give, as they do for the command line:
    ///
    /// | variable | meaning |
    /// |---|---|
    /// | `RAFTKV_TLS_CA` | the file of the CA certificates, which turns on TLS |
    /// | `RAFTKV_TLS_CERT`, `RAFTKV_TLS_KEY` | the files of the client's certificate and key. The default key is `NAME.key` next to `NAME.crt`, or else in the certificate's file |
    /// | `RAFTKV_TLS_SERVER_NAME` | the name to expect in the nodes' certificates |
    /// | `RAFTKV_USER` | the user who logs in, with `RAFTKV_PASSWORD_FILE` or else `RAFTKV_PASSWORD` |
    /// | `RAFTKV_ALLOW_UNENCRYPTED_PASSWORD` | `true` allows a login without TLS to addresses other than loopback |
    ///
    /// The files are read again for each new connection, so renewed certificates and passwords take effect.
    pub fn from_env() -> Result<Self, Error> {
        Variables(&|name| std::env::var_os(name)).credentials()?.renewing()
    }
}

impl Variables<'_> {
    fn endpoints(self) -> Result<Vec<String>, Error> {
        let endpoints = split_endpoints(&self.text("RAFTKV_ENDPOINTS")?.unwrap_or_default());
        if !endpoints.is_empty() {
            let checked = endpoints.iter().try_for_each(|endpoint| check_endpoint(endpoint));
            return checked.map(|()| endpoints).map_err(|why| invalid("RAFTKV_ENDPOINTS", why));
        }
        // The default endpoint would silently lead to another cluster than the command line's.
        if self.get("RAFTKV_PROFILE").is_some_and(|profile| profile != "none") {
            return Err(invalid("RAFTKV_PROFILE", "only the command line reads profiles; set RAFTKV_ENDPOINTS"));
        }
        Ok(vec![DEFAULT_ENDPOINT.to_owned()])
    }

    fn credentials(self) -> Result<Credentials, Error> {
        for (variable, needed) in [
            ("RAFTKV_TLS_KEY", "RAFTKV_TLS_CERT"),
            ("RAFTKV_TLS_CERT", "RAFTKV_TLS_CA"),
            ("RAFTKV_TLS_SERVER_NAME", "RAFTKV_TLS_CA"),
            ("RAFTKV_PASSWORD_FILE", "RAFTKV_USER"),
            ("RAFTKV_PASSWORD", "RAFTKV_USER"),
        ] {
            if self.get(variable).is_some() && self.get(needed).is_none() {
                return Err(Error::invalid(format!("{variable} needs {needed}, which is not set")));
            }
        }
        let identity = self.file("RAFTKV_TLS_CERT").map(|certificate| {
            let beside = certificate.path.with_extension("key");
            let path = if beside.exists() { beside } else { certificate.path.clone() };
            let key = self.file("RAFTKV_TLS_KEY").unwrap_or(NamedFile { variable: certificate.variable, path });
            (certificate, key)
        });
        Ok(Credentials {
            ca: self.file("RAFTKV_TLS_CA"),
            identity,
            server_name: self.text("RAFTKV_TLS_SERVER_NAME")?,
            login: self.text("RAFTKV_USER")?.map(|user| Ok::<_, Error>((user, self.password()?))).transpose()?,
            allows_unencrypted_password: self.truth("RAFTKV_ALLOW_UNENCRYPTED_PASSWORD")?,
        })
    }

    fn password(self) -> Result<Password, Error> {
        match (self.file("RAFTKV_PASSWORD_FILE"), self.get("RAFTKV_PASSWORD")) {
            (Some(file), _) => Ok(Password::File(file)),
            (None, Some(given)) => {
                one_line(given.into_vec()).map(Password::Given).map_err(|why| invalid("RAFTKV_PASSWORD", why))
            }
            (None, None) => Err(Error::invalid("RAFTKV_USER needs RAFTKV_PASSWORD_FILE or RAFTKV_PASSWORD")),
        }
    }

    fn truth(self, variable: &str) -> Result<bool, Error> {
        match self.text(variable)?.map(|text| text.to_ascii_lowercase()).as_deref() {
            Some("true" | "yes" | "on" | "1") => Ok(true),
            Some("false" | "no" | "off" | "0") | None => Ok(false),
            Some(other) => Err(invalid(variable, format!("`{}` is neither true nor false", other.escape_debug()))),
        }
    }

    fn file(self, variable: &'static str) -> Option<NamedFile> {
        self.get(variable).map(|path| NamedFile { variable, path: path.into() })
    }

    fn text(self, variable: &str) -> Result<Option<String>, Error> {
        let text = self.get(variable).map(OsString::into_string).transpose();
        Ok(text.map_err(|_| invalid(variable, "it is not UTF-8"))?.map(|text| text.trim().to_owned()))
    }

    fn get(self, variable: &str) -> Option<OsString> {
        self.0(variable).filter(|value| !value.is_empty())
    }
}

impl Credentials {
    /// Reads the files now, and again for each connection. A pipe can be read only once.
    fn renewing(self) -> Result<Access, Error> {
        let access = self.load()?;
        if self.files().next().is_none() || !self.files().all(|file| file.path.is_file()) {
            return Ok(access);
        }
        let last = Mutex::new(access.clone());
        Ok(access.renewed_by(move || {
            let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
            // While they are being replaced, a certificate and its key may briefly not match.
            if let Ok(renewed) = self.load() {
                *last = renewed;
            }
            last.clone()
        }))
    }

    fn files(&self) -> impl Iterator<Item = &NamedFile> {
        let identity = self.identity.iter().flat_map(|(certificate, key)| [certificate, key]);
        let password = match &self.login {
            Some((_, Password::File(file))) => Some(file),
            _ => None,
        };
        self.ca.iter().chain(identity).chain(password)
    }

    fn load(&self) -> Result<Access, Error> {
        let mut access = Access::default();
        if let Some(ca) = &self.ca {
            access = access.with_tls(self.tls(ca)?);
        }
        access = match &self.login {
            Some((user, Password::Given(password))) => access.with_login(user, password),
            Some((user, Password::File(file))) => {
                access.with_login(user, &one_line(file.read()?).map_err(|why| file.invalid(why))?)
            }
            None => access,
        };
        Ok(if self.allows_unencrypted_password { access.allow_unencrypted_password() } else { access })
    }

    fn tls(&self, ca: &NamedFile) -> Result<Tls, Error> {
        let mut tls = Tls::new(&ca.read()?).map_err(|error| ca.invalid(error))?;
        if let Some((certificate, key)) = &self.identity {
            tls = tls.with_certificate(&certificate.read()?, &key.read()?).map_err(|error| match error {
                TlsError::Key(_) => key.invalid(error),
                _ => certificate.invalid(error),
            })?;
        }
        match &self.server_name {
            Some(name) => tls.with_server_name(name).map_err(|error| invalid("RAFTKV_TLS_SERVER_NAME", error)),
            None => Ok(tls),
        }
    }
}

impl NamedFile {
    fn read(&self) -> Result<Vec<u8>, Error> {
        // An error must not print a private key.
        if self.path.to_string_lossy().contains("-----BEGIN") {
            return Err(invalid(self.variable, "it takes the name of a file, not its contents"));
        }
        let mut bytes = Vec::new();
        let read =
            File::open(&self.path).and_then(|file| file.take(CREDENTIAL_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        match read {
            Ok(..=CREDENTIAL_BYTES_MAX) => Ok(bytes),
            Ok(_) => Err(self.invalid("the file is too large")),
            Err(error) => Err(self.invalid(format!("the file cannot be read: {error}"))),
        }
    }

    fn invalid(&self, why: impl Display) -> Error {
        invalid(&format!("{} ({})", self.variable, self.path.display()), why)
    }
}

/// Strips a password's line ending. Spaces and quotes are part of the password.
fn one_line(mut password: Vec<u8>) -> Result<Vec<u8>, String> {
    while password.pop_if(|last| matches!(last, b'\n' | b'\r')).is_some() {}
    if password.contains(&b'\n') || !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(format!("a password is one line of 1 to {PASSWORD_BYTES_MAX} bytes"));
    }
    Ok(password)
}

fn invalid(variable: &str, why: impl Display) -> Error {
    Error::invalid(format!("{variable}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `read` with the variables of a list such as `A=1 B=2`.
    fn with<T>(list: &str, read: impl FnOnce(Variables<'_>) -> T) -> T {
        let value = |name: &str| {
            list.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).map(OsString::from)
        };
        read(Variables(&value))
    }

    fn access(list: &str) -> Result<Access, Error> {
        with(list, |variables| variables.credentials()?.renewing())
    }

    #[test]
    fn endpoints_come_from_their_variable_or_the_default() {
        let endpoints = |list| with(list, |variables| variables.endpoints()).map_err(|error| error.to_string());
        assert_eq!(endpoints("RAFTKV_ENDPOINTS=a:1,b:2,"), Ok(vec!["a:1".to_owned(), "b:2".to_owned()]));
        assert_eq!(endpoints("RAFTKV_ENDPOINTS= RAFTKV_PROFILE=none"), Ok(vec![DEFAULT_ENDPOINT.to_owned()]));
        let malformed = "RAFTKV_ENDPOINTS: `http://b:2` is not host:port: omit `http://`";
        assert_eq!(endpoints("RAFTKV_ENDPOINTS=a:1,http://b:2"), Err(malformed.to_owned()));
        assert!(endpoints("RAFTKV_PROFILE=prod").is_err_and(|error| error.contains("set RAFTKV_ENDPOINTS")));
    }

    #[test]
    fn an_error_names_its_variable_and_no_secret() {
        for (list, words) in [
            ("RAFTKV_TLS_CERT=a.crt", "RAFTKV_TLS_CERT needs RAFTKV_TLS_CA"),
            ("RAFTKV_TLS_CA=/no/ca.crt", "RAFTKV_TLS_CA (/no/ca.crt): the file cannot be read"),
            ("RAFTKV_TLS_CA=/dev/zero", "the file is too large"),
            ("RAFTKV_TLS_CA=/dev/null", "the CA certificate cannot be used"),
            ("RAFTKV_TLS_CA=-----BEGIN-secret", "not its contents"),
            ("RAFTKV_PASSWORD=secret", "RAFTKV_PASSWORD needs RAFTKV_USER"),
            ("RAFTKV_USER=app", "RAFTKV_USER needs RAFTKV_PASSWORD_FILE or RAFTKV_PASSWORD"),
            ("RAFTKV_USER=app RAFTKV_PASSWORD=secret\nmore", "a password is one line"),
            ("RAFTKV_ALLOW_UNENCRYPTED_PASSWORD=maybe", "`maybe` is neither true nor false"),
        ] {
            let error = access(list).expect_err(list).to_string();
            assert!(error.contains(words) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_password_file_is_read_again_for_each_connection() {
        let path = std::env::temp_dir().join(format!("raftkv-password-{}", crate::driver::random()));
        std::fs::write(&path, "first\r\n").expect("a file");
        let access = access(&format!("RAFTKV_USER=app RAFTKV_PASSWORD=unused RAFTKV_PASSWORD_FILE={}", path.display()));
        let access = access.expect("a login");
        assert_eq!((access.user(), access.password()), (Some("app"), Some(&b"first"[..])));
        std::fs::write(&path, "second").expect("a file");
        assert_eq!(access.current().password(), Some(&b"second"[..]));
        std::fs::remove_file(&path).expect("it exists");
        assert_eq!(access.current().password(), Some(&b"second"[..]));
    }
}
