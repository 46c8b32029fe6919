//! Reads the environment file of etcd's systemd unit.

use std::collections::BTreeMap;
use std::path::Path;

use notation::unquoted;

use super::Launch;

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
    if !variables.keys().any(|name| name.starts_with("ETCD_")) {
        return Err("it has no line such as ETCD_NAME=a; give etcd's YAML file to --config-file".to_owned());
    }
    let flags = variables.remove("DAEMON_ARGS").unwrap_or_default();
    let words = flags.split_whitespace().map(|word| unquoted(word).to_owned()).collect();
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
}
