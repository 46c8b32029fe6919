//! Reads the environment file of etcd's systemd unit.

use std::collections::BTreeMap;
use std::path::Path;

use notation::unquoted;

use super::Launch;
use crate::etcd::are_flags;

pub(super) fn parse(text: &str, path: &Path) -> Result<Launch, String> {
    let mut variables = BTreeMap::new();
    // Debian's unit sets these before it reads the file.
    if path.ends_with("default/etcd") {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        variables.insert("ETCD_NAME".to_owned(), host);
        variables.insert("ETCD_DATA_DIR".to_owned(), "/var/lib/etcd/default".to_owned());
    }
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])).collect();
    for (name, value) in lines.join("\n").replace("\\\n", "").lines().filter_map(|line| line.split_once('=')) {
        let name = name.trim().trim_start_matches("export ");
        variables.insert(name.to_owned(), unquoted(value.trim()).to_owned());
    }
    // A unit may pass any variable as flags. Debian's is DAEMON_ARGS, and many others have ETCD_OPTS.
    let has_flags = |name: &str, text: &str| name == "DAEMON_ARGS" || !name.starts_with("ETCDCTL") && are_flags(text);
    let (flags, variables): (BTreeMap<_, _>, _) = variables.into_iter().partition(|(name, text)| has_flags(name, text));
    if flags.is_empty() && !variables.keys().any(|name| name.starts_with("ETCD_")) {
        return Err("it has no line such as ETCD_NAME=a; give etcd's YAML file to --config-file".to_owned());
    }
    let words = flags.values().flat_map(|text| text.split_whitespace()).map(|word| unquoted(word).to_owned()).collect();
    Ok(Launch { words, variables, memory: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debians_file_has_the_defaults_and_the_flags_of_its_unit() {
        let text = "# ETCD_DEBUG=true\nETCD_NAME=\"a\"\r\nDAEMON_ARGS=\"--max-txn-ops 9 \\\n  --enable-v2=false\"\n";
        let launch = parse(text, Path::new("/etc/default/etcd")).expect("valid");
        assert_eq!(launch.words, ["--max-txn-ops", "9", "--enable-v2=false"]);
        assert_eq!(Vec::from_iter(launch.variables.into_values()), ["/var/lib/etcd/default", "a"]);
        assert!(parse("name: a\n", Path::new("etcd.yml")).is_err());
    }

    #[test]
    fn any_variable_may_have_the_flags() {
        let others = "ETCDCTL_OPTS=--debug\nGOFLAGS=-mod=mod\nETCD_QUOTA_BACKEND_BYTES=-1\n";
        for name in ["ETCD_OPTS", "OPTIONS"] {
            let launch = parse(&format!("{name}='--new --wal-dir /w'\n{others}"), Path::new("env")).expect("valid");
            assert_eq!(launch.words, ["--new", "--wal-dir", "/w"]);
            assert_eq!(launch.variables.len(), 3);
        }
        assert!(parse("OPTIONS=--name=a", Path::new("env")).is_ok());
    }
}
