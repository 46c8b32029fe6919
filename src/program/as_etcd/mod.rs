//! The program under the names `etcd` and `etcdutl`.

mod etcdutl;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use config::{EtcdArgs, ServeArgs};
use raftkv::runtime::ETCD_VERSION;

use crate::{COMMIT, refuse, serve};

const USAGE: &str = "\
Usage: etcd [FLAGS]

This is raftkv, started as etcd. Each flag is also a variable (ETCD_NAME), and
a key in the YAML file of --config-file. RAFTKV_* variables work beside them.
`raftkv config etcd FLAGS` shows the settings that the flags become.
";

/// Runs the command line `words`, if the program's name is one of etcd's. `empty` lists raftkv's variables that are set
/// but empty.
pub fn run(words: &[OsString], empty: &[String]) -> Option<ExitCode> {
    match Path::new(words.first()?).file_name()?.to_str()? {
        "etcd" => Some(etcd(words[1..].to_vec(), empty)),
        "etcdutl" => Some(etcdutl::run(words)),
        _ => None,
    }
}

fn etcd(words: Vec<OsString>, empty: &[String]) -> ExitCode {
    let flags = EtcdArgs::new(words);
    if flags.has_switch("version") {
        return cli::print(&version());
    }
    if flags.has_switch("help") || flags.has_switch("h") {
        return cli::print(&format!("{USAGE}{}", config::etcd_help()));
    }
    match ServeArgs::of_etcd(flags, empty) {
        Ok(args) => serve(args, false),
        Err(error) => refuse(error.exit_code(), "CONFIG", &error.to_string(), false),
    }
}

/// Returns etcd's lines, which deployers parse, and one that names raftkv.
fn version() -> String {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let own = env!("CARGO_PKG_VERSION");
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {COMMIT}\nGo Version: none\nGo OS/Arch: linux/{architecture}\n\
         raftkv Version: {own}"
    )
}
