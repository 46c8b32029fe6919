//! The values that the settings have after their defaults are applied. `config show` prints them, and a reload compares
//! them.

use notation::{Millis, Notation as _, Peers, Size};
use raftkv::logging::Output;
use raftkv::runtime::{Config, Setting};

use super::logging::LogSinks;
use super::settings::Settings;
use super::source::MergedSettings;
use super::template::{Description, descriptions};
use super::tls::TlsMode;

/// The effective value of one setting.
pub(super) struct Effective {
    pub(super) key: String,
    pub(super) value: Option<String>,
    /// The source of the value, for display.
    pub(super) origin: String,
}

/// Returns every setting in the order of the table.
pub(super) fn effective(typed: &MergedSettings, config: &Config) -> Vec<Effective> {
    let own = config.members.iter().find(|member| member.id == config.id).expect("a configuration names its own node");
    let typed_values = typed.settings.shown();
    let one = |(description, (key, typed_value)): (Description, (String, Option<String>))| {
        let value = match key.as_str() {
            // The data directory decides the id and the members of a node under etcd's flags.
            "id" | "peers" | "advertise-client" if config.etcd.is_some() => None,
            "id" => Some(config.id.to_string()),
            "data" => Some(config.data.display().to_string()),
            "peers" if config.join.is_empty() => Some(Peers(config.members.clone()).show()),
            "listen-client" => Some(config.listen_client.name()).filter(|name| !name.is_empty()),
            "listen-peer" => Some(config.listen_peer.name()),
            "listen-admin" => {
                Some(config.listen_admin.as_ref().map_or_else(|| "off".to_owned(), |admin| admin.at.name()))
            }
            "tls-version-min" if config.listen_etcd.is_none() => typed_value.or(Some("1.3".to_owned())),
            "tls" => Some(TlsMode(config.tls_mode()).show()),
            "advertise-client" => Some(own.client_address.clone()),
            "advertise-peer" => Some(own.peer_address.clone()),
            "io-threads" => Some(config.io_threads.to_string()),
            "client-bytes" if config.memory.is_some() => Some(Size(config.budgets.clients).show()),
            "etcd-operations-max" => Some(config.etcd_operations_max.to_string()),
            "etcd-request-bytes-max" => Some(Size(config.etcd_request_bytes_max as u64).show()),
            "credits" => Some(config.credits.to_string()),
            "pool-bytes" => Some(Size(config.pool_bytes as u64).show()),
            "state-bytes-max" => Some(Size(config.state_bytes_max).show()),
            "history-bytes-max" => Some(Size(config.history_bytes_max).show()),
            "history-min-age" => Some(Millis(config.history_min_age.as_millis()).show()),
            "log-file" => typed.settings.log_file.as_ref().and_then(|_| log_file(config)),
            "log-sinks" => Some(LogSinks(config.logging.sinks.clone()).show()),
            _ => {
                let value = typed_value.as_deref().map(|text| typed.text(&key, text));
                value.or_else(|| description.default_value()).map(str::to_owned)
            }
        };
        let origin = typed.origin(&key);
        let follows = if key == "log-sinks" && typed.settings.log_file.is_some() { Some("log-file") } else { None };
        let origin = match follows {
            Some(short) => format!("{short} ({})", typed.origin(short)),
            None => origin.to_string(),
        };
        Effective { key, value, origin }
    };
    descriptions().into_iter().zip(typed_values).map(one).collect()
}

/// Returns the settings in the form in which a reload compares them.
pub(super) fn comparable(typed: &MergedSettings, config: &Config) -> Vec<Setting> {
    let mut settings = Vec::new();
    for (Effective { key, value, .. }, (_, given)) in effective(typed, config).into_iter().zip(typed.settings.shown()) {
        let reloads = Settings::traits(&key).reloads;
        let value = value.map(|text| Settings::normalised(&key, &text).unwrap_or(text));
        // Two settings are also given by a shorthand: `tls` by a certificate, and `log-sinks` by `log-file`.
        let (key, given) = match key.as_str() {
            "tls" => (key, value.clone()),
            "log-sinks" => ("log-file or log-sinks".to_owned(), value.clone()),
            "log-file" => continue,
            _ => (key, given),
        };
        settings.push(Setting { key, given, value, reloads });
    }
    // Some of etcd's flags reload although they become no setting.
    let keys = Settings::keys();
    let files = config.tls.iter().flat_map(|tls| tls.files.all());
    let files = files.filter(|(key, _)| !keys.iter().any(|own| own == key));
    let files = files.map(|(key, path)| (key, path.display().to_string()));
    let retention = config.history_retention.map(|retention| ("auto-compaction-retention", format!("{retention:?}")));
    for (key, value) in files.chain(retention) {
        settings.push(Setting { key: key.to_owned(), given: Some(value.clone()), value: Some(value), reloads: true });
    }
    settings
}

fn log_file(config: &Config) -> Option<String> {
    config.logging.sinks.iter().find_map(|sink| match &sink.output {
        Output::File { path, .. } => Some(path.display().to_string()),
        Output::Console => None,
    })
}
