//! Translates the flags that restrict HTTP and login tokens (C-125), and those of the pings to clients (C-252).

use base::time::Span;
use front::etcd::{Access, Keepalive, TokenTtl};
use jiff::SignedDuration;

use super::{Translation, go};
use crate::ConfigError;
use crate::value::Names;

/// The lifetime of a JWT without the option `ttl`.
const JWT_TTL_MS: u64 = 300_000;

/// The tokens that `--auth-token` asks for.
pub(super) enum Tokens {
    Simple,
    Jwt { ttl_ms: u64 },
}

impl Translation<'_> {
    /// Sets the restrictions. The listeners must be translated first.
    pub(super) fn access(&mut self) -> Result<(), ConfigError> {
        let given = self.given;
        // As in etcd, an empty flag allows no host, but an empty key of the file restricts nothing.
        let hosts = given.get("host-whitelist").filter(|hosts| !given.has_file || !hosts.text.is_empty());
        let hosts = hosts.map(|hosts| go::words(&hosts.text));
        self.own.access = Access {
            is_gateway_off: given.parsed("enable-grpc-gateway", go::boolean)? == Some(false),
            is_http_separate: self.own.http_urls.is_some(),
            allows_only_listed_hosts: hosts.is_some(),
            token_ttl: self.token_ttl()?,
            keepalive: self.keepalive(),
        };
        self.settings.etcd_allowed_hosts = hosts.filter(|hosts| !hosts.is_empty()).map(Names);
        self.note("etcd-allowed-hosts", "host-whitelist");
        Ok(())
    }

    /// As in etcd, the defaults apply to both times unless both are positive.
    fn keepalive(&mut self) -> Keepalive {
        let default = Keepalive::default();
        let interval = self.keepalive_time("grpc-keepalive-interval").unwrap_or(default.interval);
        let timeout = self.keepalive_time("grpc-keepalive-timeout").unwrap_or(default.timeout);
        if interval == Span::ZERO || timeout == Span::ZERO {
            return default;
        }
        Keepalive { interval, timeout }
    }

    /// A value that is no duration is ignored and not refused, because version 0.6.0 starts with it.
    fn keepalive_time(&mut self, flag: &str) -> Option<Span> {
        const YEAR_MS: u64 = 365 * 24 * 3_600_000;
        let value = self.given.get(flag)?;
        // etcd's file has durations in nanoseconds.
        let bare = self.given.has_file.then(|| SignedDuration::from_nanos(1));
        let time = go::duration(&value.text, bare).inspect_err(|_| self.ignored.push(value.source.clone())).ok()?;
        Some(Span::millis(time.0.min(YEAR_MS)))
    }

    fn token_ttl(&mut self) -> Result<Option<TokenTtl>, ConfigError> {
        let given = self.given;
        let Some(Tokens::Jwt { ttl_ms }) = given.parsed("auth-token", tokens)? else {
            // As in etcd, 0 stands for the default.
            let seconds = given.parsed("auth-token-ttl", go::unsigned)?.filter(|seconds| *seconds != 0);
            return Ok(seconds.map(|seconds| TokenTtl::Idle(seconds.saturating_mul(1_000))));
        };
        let source = given.source("auth-token");
        self.warnings.push(format!("{source}: raftkv issues tokens of its own, with the lifetime of these JWTs"));
        self.ignored.extend(given.get("auth-token-ttl").map(|ttl| ttl.source.clone()));
        Ok(Some(TokenTtl::Absolute(ttl_ms)))
    }
}

/// Parses `TYPE,OPTION=VALUE,...`. An error quotes nothing but the lifetime, because the rest may be a secret.
pub(super) fn tokens(text: &str) -> Result<Tokens, String> {
    let words = go::phrases(text);
    let option = |name| {
        let found = words.iter().find_map(|word| word.split_once('=').filter(|(own, _)| *own == name));
        found.map(|(_, value)| value).filter(|value| !value.is_empty())
    };
    match words.first().map(String::as_str) {
        None => {
            Err("with an empty value, etcd issues no tokens; remove it, and give the users no passwords".to_owned())
        }
        Some("simple") => Ok(Tokens::Simple),
        // With only a public key, etcd refuses all logins, and accepts the tokens of another issuer.
        Some("jwt") if option("priv-key").is_none() => {
            Err("raftkv cannot verify the JWTs of another issuer; add `priv-key`, so that users log in".to_owned())
        }
        Some("jwt") => {
            let ttl = option("ttl").map(|ttl| go::duration(ttl, None)).transpose()?;
            Ok(Tokens::Jwt { ttl_ms: ttl.map_or(JWT_TTL_MS, |ttl| ttl.0) })
        }
        _ => Err("it must begin with `simple` or `jwt`".to_owned()),
    }
}
