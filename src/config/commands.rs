//! The `raftkv config` commands: print a template, check a configuration, and show the effective settings.

use std::ffi::OsString;

use base::account::Capacity;
use base::limits::memory::Holder;
use clap::{ArgMatches, Subcommand};
use notation::Notation as _;
use raftkv::runtime::Config;
use serde_json::{Map, Value, json};

use super::effective::{Effective, effective};
use super::source::{MergedSettings, ServeArgs};
use super::template::{template, toml_value};
use super::tls::TlsMode;
use super::{ConfigError, EtcdArgs, check, preflight, stored_keys, tried_node};

/// The subcommands of `raftkv config`. None needs a running server.
#[derive(Subcommand, Clone, Debug)]
pub enum ConfigCommand {
    /// Print a file with every setting, its meaning and its default
    Template,
    /// Check a configuration file, flags and variables for errors
    Check {
        /// List the worst-case memory use of each buffer and queue
        #[arg(long)]
        memory: bool,
        /// The file, flags and variables to check.
        #[command(flatten)]
        args: Box<ServeArgs>,
    },
    /// Show the effective value of every setting
    Show {
        /// Also show the source of each value: flag, variable, file and line, or default
        #[arg(long)]
        origin: bool,
        /// The file, flags and variables to read.
        #[command(flatten)]
        args: Box<ServeArgs>,
    },
    /// Check etcd's flags and variables, and show the settings that they become
    Etcd {
        /// The flags that `etcd` would get
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAG")]
        flags: Vec<OsString>,
    },
}

/// Runs `command` and returns the text for standard output. `matches` is the parsed command line, and `empty` lists the
/// environment variables that are set but empty.
pub fn run(
    command: ConfigCommand,
    matches: &ArgMatches,
    empty: &[String],
    as_json: bool,
) -> Result<String, ConfigError> {
    match command {
        ConfigCommand::Template => Ok(template().trim_end().to_owned()),
        ConfigCommand::Check { memory, mut args } => {
            args.note_variables(matches, empty);
            let typed = MergedSettings::read(*args)?;
            let mut config = check(&typed)?;
            preflight::check_ports(&config, &typed).map_err(ConfigError::Refused)?;
            config.warnings.extend(preflight::unreadable_key(&config, &typed));
            let mut of_data = tried_node::data_of_other_ids(&config, &typed);
            of_data.extend(tried_node::unheeded_settings(&config));
            of_data.extend(stored_keys::warning(&config));
            // A node starts without a key, and reads the file again later.
            of_data.extend(config.witness_access.check_file().err().map(|error| error.to_string()));
            let result = if of_data.is_empty() { "all is well" } else { "the settings are valid" };
            config.warnings.extend(of_data);
            Ok(if as_json {
                summary_as_json(&config).to_string()
            } else {
                summary(&config, result) + &if memory { worst_cases(&config) } else { String::new() }
            })
        }
        ConfigCommand::Show { origin, mut args } => {
            args.note_variables(matches, empty);
            let typed = MergedSettings::read(*args)?;
            let config = check(&typed)?;
            let effective = effective(&super::identity::of_this_node(&typed)?.1, &config);
            Ok(if as_json { show_as_json(&effective).to_string() } else { show(&effective, origin) })
        }
        ConfigCommand::Etcd { flags } => {
            let typed = MergedSettings::read(ServeArgs::of_etcd(EtcdArgs::new(flags), empty)?)?;
            let mut config = check(&typed)?;
            preflight::check_ports(&config, &typed).map_err(ConfigError::Refused)?;
            config.warnings.extend(stored_keys::warning(&config));
            let effective = effective(&typed, &config);
            let warnings = config.warnings.iter().map(|warning| format!("# warning: {warning}\n"));
            Ok(match as_json {
                true => {
                    json!({ "ok": true, "settings": show_as_json(&effective), "warnings": config.warnings }).to_string()
                }
                false => warnings.chain([show(&effective, true)]).collect(),
            })
        }
    }
}

fn summary(config: &Config, result: &str) -> String {
    let admin = config.listen_admin.as_ref().map_or_else(|| "nowhere".to_owned(), |admin| admin.at.to_string());
    let warnings = config.warnings.iter().map(|warning| format!("warning: {warning}\n"));
    let place = if config.join.is_empty() {
        format!(" of {}", config.members.len())
    } else {
        ", which joins a cluster".to_owned()
    };
    let summary = format!(
        "{result}: node {}{place}\n  clients  {}\n  peers    {}\n  admin    {admin}\n  data     {}",
        config.id,
        config.listen_client,
        config.listen_peer,
        config.data.display()
    );
    let mib = |bytes: u64| bytes >> 20;
    let state = format!("\nthe state is limited to {} MiB (state-bytes-max)", mib(config.state_bytes_max));
    let memory = match config.memory {
        Some(memory) => {
            let [fixed, clients, state] = config.budgets.accounts().map(|(_, bytes)| mib(bytes));
            let Capacity { connections, watches, .. } = Capacity::of(config.budgets.clients);
            format!(
                "\n{} MiB of memory: {state} MiB for the state and its history, {clients} MiB for clients (client-bytes), {fixed} MiB \
                 fixed; --memory lists them\n{connections} connections and {watches} watches always fit",
                mib(memory)
            )
        }
        None => "\nthe system does not report how much memory is available to this process".to_owned(),
    };
    let probes = config.listen_probes.as_ref().map(|at| format!("\n  probes   {at}"));
    let tls = config.tls.as_ref().map(|tls| {
        format!(
            "\n  tls      {}, valid until {}",
            TlsMode(config.tls_mode()).show(),
            tls.credentials.material.validity.end()
        )
    });
    warnings.chain([summary]).chain(probes).chain(tls).chain([state, memory]).collect()
}

fn worst_cases(config: &Config) -> String {
    let (holders, mib) = (memory(config), |bytes: u64| bytes as f64 / f64::from(1 << 20));
    let sum = mib(holders.iter().map(|holder| holder.bytes).sum());
    let lines = holders.iter().map(|Holder { what, bytes }| format!("\n  {:>8.1} MiB  {what}", mib(*bytes)));
    format!("\nworst-case memory use, excluding the state: {sum:.1} MiB{}", lines.collect::<String>())
}

fn summary_as_json(config: &Config) -> Value {
    let holders = memory(config);
    let by_holder = holders.iter().map(|Holder { what, bytes }| json!({ "what": what, "bytes": bytes }));
    let accounts = config.budgets.accounts().map(|(name, bytes)| (name.to_owned(), json!(bytes)));
    let capacity = config.memory.map(|_| Capacity::of(config.budgets.clients));
    json!({
        "ok": true,
        "id": config.id.0,
        "warnings": config.warnings,
        "tls": TlsMode(config.tls_mode()).show(),
        "tls_expiry": config.tls.as_ref().map(|tls| tls.credentials.material.validity.not_after),
        "state_bytes_max": config.state_bytes_max,
        "memory_accounts": config.memory.map(|_| Value::Object(accounts.into_iter().collect())),
        "connections_assured": capacity.map(|capacity| capacity.connections),
        "watches_assured": capacity.map(|capacity| capacity.watches),
        "memory_bytes_max": holders.iter().map(|holder| holder.bytes).sum::<u64>(),
        "memory_bytes_max_by_holder": by_holder.collect::<Vec<_>>(),
    })
}

/// Returns the memory of a node with these settings, excluding its state, largest first.
fn memory(config: &Config) -> Vec<Holder> {
    let clients = Holder { what: "all that clients cause (client-bytes)", bytes: config.budgets.clients };
    let mut holders: Vec<Holder> = config.budgets.holders().into_iter().chain([clients]).collect();
    holders.retain(|holder| holder.bytes > 0);
    holders.sort_by_key(|holder| std::cmp::Reverse(holder.bytes));
    holders
}

fn show(effective: &[Effective], with_origin: bool) -> String {
    let line = |setting: &Effective| match &setting.value {
        // Commented out: `log-file` is shorthand for a sink that `log-sinks` already shows, and a file may not set both.
        Some(value) if setting.key == "log-file" => format!("#log-file = {}", toml_value(value)),
        Some(value) => format!("{} = {}", setting.key, toml_value(value)),
        None => format!("#{} is not set", setting.key),
    };
    let lines: Vec<String> = effective.iter().map(line).collect();
    if !with_origin {
        return lines.join("\n");
    }
    let short = |line: &&String| line.len() <= 60;
    let width = lines.iter().filter(short).map(String::len).max().unwrap_or(0);
    let with_origin = |(line, setting): (&String, &Effective)| format!("{line:<width$}  # {}", setting.origin);
    lines.iter().zip(effective).map(with_origin).collect::<Vec<_>>().join("\n")
}

fn show_as_json(effective: &[Effective]) -> Value {
    let one = |setting: &Effective| (setting.key.clone(), json!({ "value": setting.value, "origin": setting.origin }));
    Value::Object(effective.iter().map(one).collect::<Map<_, _>>())
}
