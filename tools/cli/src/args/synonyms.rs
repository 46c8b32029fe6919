//! The names of commands and flags that users know from shells and other stores. A few are aliases, and the others
//! lead to a suggestion.

use std::ffi::OsStr;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

/// The aliases work wherever their command's name does.
pub(crate) const UPDATE_ALIASES: [&str; 1] = ["set"];
pub(crate) const REMOVE_ALIASES: [&str; 2] = ["del", "rm"];

const SYNONYMS: &[(&str, &[&str])] = &[
    ("remove", &["delete", "unset", "erase", "drop", "unlink"]),
    ("ls", &["dir", "tree"]),
    ("scan", &["list", "keys", "range", "prefix", "find", "count"]),
    ("update", &["write", "upsert", "replace", "store"]),
    ("put", &["create", "add", "insert", "new", "setnx"]),
    ("get", &["read", "show", "cat", "fetch", "view"]),
    ("cas", &["compare-and-set", "compare-and-swap", "swap"]),
    ("increment", &["incr", "incrby", "inc", "decr", "decrement"]),
    ("batch", &["multi", "exec"]),
    ("export", &["dump"]),
    ("import", &["load"]),
    ("snapshot", &["backup", "restore", "save"]),
    ("verify", &["hashkv", "check"]),
    ("usage", &["du", "df", "size", "bigkeys"]),
    ("top", &["stats", "monitor", "hotkeys"]),
    ("clients", &["connections", "who"]),
    ("status", &["health", "info", "members", "nodes", "cluster", "ping", "endpoint", "alarm"]),
    ("watch", &["follow", "subscribe", "tail"]),
    ("history", &["compact", "compaction", "versions", "revisions", "diff", "blame"]),
    ("undo", &["revert", "rollback", "undelete"]),
    ("lock", &["mutex", "locks"]),
    ("elect", &["election", "campaign"]),
    ("ttl", &["expire"]),
    ("lease", &["leases", "session", "sessions"]),
    ("member", &["leader", "transfer", "promote", "move-leader", "operator"]),
    ("user", &["acl", "auth", "whoami", "passwd", "grant", "revoke"]),
    ("role", &["group", "policy"]),
    ("certificate", &["cert", "certs", "tls"]),
    ("serve", &["server", "start", "run", "daemon", "node"]),
    ("dev", &["demo", "local", "up"]),
    ("bench", &["benchmark"]),
    ("completion", &["completions"]),
    ("man", &["manual"]),
];

/// Flags of etcdctl, Consul and redis-cli.
const FLAGS: &[(&str, &[&str])] = &[
    ("--tls-ca", &["--cacert", "--ca-file", "--trusted-ca-file"]),
    ("--tls-cert", &["--cert", "--cert-file", "--client-cert"]),
    ("--tls-key", &["--key", "--key-file", "--client-key"]),
    ("--endpoints", &["--http-addr", "--host"]),
    ("--output", &["--write-out", "--format"]),
    ("--timeout", &["--command-timeout", "--dial-timeout"]),
];

/// Flags with which etcdctl and Consul read a range of keys.
const RANGE_FLAGS: &[&str] = &["--prefix", "--recurse", "--from-key", "--keys-only", "--count-only", "--limit"];
/// A command, flags that it lacks, and the way to read a range instead.
const RANGE_TIPS: &[(&str, &[&str], &str)] = &[
    ("get", RANGE_FLAGS, "`get` reads one key; `raftkv scan PREFIX` lists the keys with a prefix"),
    ("scan", &["--prefix"], "the prefix needs no flag: `raftkv scan PREFIX`"),
    ("ls", &["--prefix"], "the prefix needs no flag: `raftkv ls PREFIX`"),
    ("watch", &["--prefix"], "the prefix needs no flag: `raftkv watch PREFIX`"),
    ("export", &["--prefix"], "the prefix needs no flag: `raftkv export PREFIX`"),
];

/// Resolves an alias in the field `op` of a batch or a transaction.
pub(crate) fn operation(word: &str) -> &str {
    if UPDATE_ALIASES.contains(&word) {
        "update"
    } else if REMOVE_ALIASES.contains(&word) {
        "remove"
    } else {
        word
    }
}

/// Adds a suggestion to an error about an unknown command or flag, if the name is a known synonym.
pub fn suggest<'a>(error: &mut Error, whole: &Command, mut typed: impl Iterator<Item = &'a OsStr>) {
    if let (ErrorKind::UnknownArgument, Some(ContextValue::String(flag))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    {
        let command = typed.find_map(|word| whole.find_subcommand(word)).map(Command::get_name);
        let tip = RANGE_TIPS.iter().find(|(name, flags, _)| command == Some(name) && flags.contains(&flag.as_str()));
        if let Some((.., tip)) = tip {
            // clap would suggest `--profile`, and show the usage of that.
            error.remove(ContextKind::SuggestedArg);
            error.remove(ContextKind::Usage);
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        } else if let Some((meant, _)) = FLAGS.iter().find(|(_, flags)| flags.contains(&flag.as_str())) {
            error.insert(ContextKind::SuggestedArg, ContextValue::String((*meant).to_owned()));
        }
        return;
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return };
    let word = word.clone();
    if word == "version" {
        let tip = ContextValue::StyledStrs(vec!["use `raftkv --version`".into()]);
        error.insert(ContextKind::Suggested, tip);
        return;
    }
    // Users of Redis write commands in capitals.
    let lowercase = word.to_lowercase();
    let synonym = SYNONYMS.iter().find(|(_, words)| words.contains(&lowercase.as_str())).map(|(name, _)| *name);
    let meant = whole.find_subcommand(&lowercase).map(Command::get_name).or(synonym);
    // Suggest only for the first word. After a command, as in `raftkv log list`, the word has a different meaning.
    let is_first = typed.find(|part| *part == word.as_str() || whole.find_subcommand(part).is_some());
    if let (ErrorKind::InvalidSubcommand, Some(meant)) = (error.kind(), meant)
        && is_first.is_some_and(|part| part == word.as_str())
    {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec![meant.to_owned()]));
    }
}
