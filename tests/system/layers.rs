//! Checks the layering: no module imports a sibling or a module of a higher layer.
//!
//! A module here is a top-level module of the engine or the server, or a whole member crate.
//! The test reads the sources as text, so that a forbidden `use` fails even in code that is compiled out.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Each module and the modules it may name. A module may always name itself.
const MODULES: &[(&str, &[&str])] = &[
    ("protocol", &[]),
    ("limits", &[]),
    ("time", &[]),
    ("exit", &[]),
    ("sabotage", &[]),
    ("compact", &[]),
    ("background", &[]),
    ("account", &[]),
    ("bucket", &["time"]),
    ("audit", &["protocol", "limits", "time", "bucket"]),
    ("slow", &["limits", "time", "bucket", "audit", "replica"]),
    ("marks", &[]),
    ("random", &[]),
    ("seccomp", &[]),
    ("disk", &["limits", "time", "random", "seccomp"]),
    ("pool", &["limits", "time"]),
    ("mailbox", &["limits", "time"]),
    ("metrics", &["limits", "time"]),
    ("supervisor", &["time"]),
    ("system", &["limits", "time", "exit", "logging"]),
    ("logging", &["limits", "time", "exit", "seccomp", "background", "notation"]),
    ("raft", &["protocol", "time", "limits", "random"]),
    ("kv", &["protocol", "pool", "limits"]),
    ("wal", &["protocol", "disk", "limits", "random", "exit"]),
    ("net", &["protocol", "pool", "mailbox", "limits", "time", "exit", "logging", "client", "front", "replica"]),
    ("space", &["protocol", "disk", "limits"]),
    ("memory", &["kv", "protocol", "limits", "time"]),
    ("replica", &["account", "health", "memory", "raft", "kv", "pool", "protocol", "time", "limits", "exit"]),
    ("snapshot", &["kv", "disk", "protocol", "limits", "exit"]),
    ("data_directory", &["protocol", "disk", "wal", "node"]),
    (
        "restore",
        &[
            "data_directory",
            "protocol",
            "disk",
            "limits",
            "kv",
            "wal",
            "replica",
            "snapshot",
            "front",
            "notation",
            "exit",
        ],
    ),
    ("layout", &["data_directory", "disk", "limits", "restore", "notation"]),
    ("inspect", &["disk", "snapshot", "restore", "notation"]),
    (
        "recover",
        &[
            "data_directory",
            "protocol",
            "disk",
            "kv",
            "wal",
            "replica",
            "snapshot",
            "restore",
            "layout",
            "notation",
            "exit",
        ],
    ),
    (
        "enrol",
        &[
            "protocol",
            "disk",
            "limits",
            "exit",
            "sabotage",
            "wal",
            "space",
            "replica",
            "snapshot",
            "node",
            "data_directory",
            "restore",
            "recover",
        ],
    ),
    (
        "node",
        &[
            "protocol", "limits", "time", "random", "exit", "disk", "metrics", "raft", "kv", "wal", "space", "replica",
            "snapshot",
        ],
    ),
    ("service", &["account", "bucket", "audit", "slow", "protocol", "limits", "time", "kv", "replica", "node"]),
    (
        "front",
        &[
            "account",
            "protocol",
            "health",
            "limits",
            "time",
            "random",
            "pool",
            "metrics",
            "kv",
            "replica",
            "snapshot",
            "node",
            "service",
            "slow",
            "bucket",
            "diagnostics",
        ],
    ),
    (
        "runtime",
        &[
            "account",
            "protocol",
            "limits",
            "time",
            "disk",
            "pool",
            "mailbox",
            "metrics",
            "logging",
            "raft",
            "kv",
            "wal",
            "net",
            "node",
            "service",
            "front",
            "replica",
            "data_directory",
            "restore",
            "enrol",
            "snapshot",
            "exit",
            "sabotage",
            "random",
            "audit",
            "slow",
            "background",
            "space",
            "supervisor",
            "health",
            "diagnostics",
            "notation",
            "system",
            "layout",
            "client",
        ],
    ),
    (
        "config",
        &[
            "account",
            "system",
            "protocol",
            "limits",
            "time",
            "exit",
            "logging",
            "net",
            "runtime",
            "front",
            "client",
            "notation",
            "diagnostics",
            "layout",
            "enrol",
            "node",
        ],
    ),
    (
        "main",
        &[
            "config", "logging", "runtime", "system", "inspect", "restore", "recover", "layout", "snapshot",
            "protocol", "limits", "pool", "cli", "client", "bench", "notation", "archive",
        ],
    ),
    ("health", &["protocol"]),
    ("diagnostics", &[]),
    ("client", &["protocol"]),
    ("notation", &["protocol", "client", "diagnostics"]),
    ("cli", &["protocol", "health", "diagnostics", "client", "notation"]),
    ("archive", &["protocol", "health", "client", "notation", "cli", "exit", "disk", "kv", "replica", "snapshot"]),
    ("generator", &["protocol", "client", "front"]),
    ("bench", &["protocol", "client", "notation", "front", "generator"]),
];

/// Crates that count as a whole; everything else is a module of the engine or of the server.
const MEMBERS: &[(&str, &str)] = &[
    ("protocol", "protocol/src"),
    ("front", "src/front"),
    ("archive", "src/archive"),
    ("client", "tools/client/src"),
    ("notation", "src/notation"),
    ("cli", "tools/cli/src"),
    ("health", "src/reports/health"),
    ("diagnostics", "src/reports/diagnostics"),
    ("generator", "bench/generator/src"),
    ("bench", "bench/src"),
];

/// Modules that must not use a thread, clock, socket or file. `IMPURE` lists the paths that they may not name.
const PURE: &[&str] =
    &["protocol", "health", "raft", "memory", "replica", "kv", "limits", "random", "node", "service", "front"];
const IMPURE: &[&str] =
    &["std::fs", "std::net", "std::time::Instant", "std::time::SystemTime", "std::thread", "std::env", "mio::"];

/// Paths that may hold `unsafe`, and why.
const UNSAFE: &[(&str, &str)] = &[
    ("src/engine/base/disk", "maps, mincore, O_DIRECT alignment"),
    ("src/engine/wal/segment.rs", "the mapped segment"),
    ("src/engine/kv/", "the skip list"),
    ("src/engine/base/pool/", "slabs"),
    ("src/engine/base/mailbox", "batches that change owner"),
    ("src/server/system.rs", "signals, clocks"),
    ("src/server/logging/", "signals"),
    ("src/engine/base/seccomp.rs", "a child process that tries a call"),
    ("tools/cli/src/", "child processes, terminals"),
    ("src/notation/environment.rs", "removing variables before there are threads"),
    ("bench/generator/src/", "storage measurements, signals, CPU times"),
    ("bench/src/stores/program.rs", "child processes"),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn rust_files(folder: &Path, out: &mut Vec<PathBuf>) {
    let Ok(listing) = fs::read_dir(folder) else { return };
    for item in listing {
        let path = item.expect("the source tree can be listed").path();
        if path.is_dir() {
            rust_files(&path, out);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            out.push(path);
        }
    }
}

/// Every shipped source file with the module that it belongs to. Files named `tests` or `*_tests` are skipped.
fn sources() -> Vec<(String, PathBuf)> {
    let mut sources = Vec::from(
        ["src/main.rs", "src/backups.rs", "src/as_etcd/mod.rs", "src/as_etcd/etcdutl.rs"]
            .map(|file| ("main".to_owned(), root().join(file))),
    );
    for (module, folder) in MEMBERS {
        let mut files = Vec::new();
        rust_files(&root().join(folder), &mut files);
        sources.extend(files.into_iter().map(|file| ((*module).to_owned(), file)));
    }
    for folder in ["src/server", "src/engine", "src/engine/base"].map(|folder| root().join(folder)) {
        let mut files = Vec::new();
        rust_files(&folder, &mut files);
        for file in files {
            let inside = file.strip_prefix(&folder).expect("listed below its folder");
            let first = inside.components().next().expect("a file has a name").as_os_str().to_string_lossy();
            let module = first.trim_end_matches(".rs").to_owned();
            if !["lib", "base", "mod"].contains(&module.as_str()) {
                sources.push((module, file));
            }
        }
    }
    sources.retain(|(_, file)| {
        let below = file.strip_prefix(root()).expect("listed below the root").to_string_lossy().into_owned();
        let stem = file.file_stem().expect("a file has a name").to_string_lossy().into_owned();
        !(stem == "tests" || stem.ends_with("_tests") || below.contains("tests/") || below.contains("/benches/"))
    });
    sources
}

/// The lines up to the first test code, without comments. A test module in a file of its own is often declared at the
/// top, so its declaration does not end them.
fn shipped_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let declares_module = |line: &str| line.ends_with(';') && line.split(' ').any(|word| word == "mod");
    text.lines()
        .zip(text.lines().skip(1).chain([""]))
        .take_while(move |(line, next)| !line.trim_start().starts_with("#[cfg(test)]") || declares_module(next))
        .enumerate()
        .map(|(number, (line, _))| (number + 1, line.split("//").next().unwrap_or("")))
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The modules that a line names: `crate::module`, `crate::{a::.., b}`, or a member crate's path.
fn named_modules(line: &str, may_name_engine: bool) -> Vec<String> {
    let mut named = Vec::new();
    let prefixes: &[&str] = if may_name_engine { &["crate::", "engine::", "raftkv::"] } else { &[] };
    for prefix in prefixes {
        for (position, _) in line.match_indices(prefix) {
            // After a quote, the path is text, such as the name of a logger.
            if line[..position].chars().next_back().is_some_and(|c| is_word(c) || c == '"') {
                continue;
            }
            let rest = &line[position + prefix.len()..];
            let list = rest.strip_prefix('{').unwrap_or(rest);
            for head in list.split(',').take(if rest.starts_with('{') { usize::MAX } else { 1 }) {
                let name: String = head.trim().chars().take_while(|c| is_word(*c)).collect();
                if MODULES.iter().any(|(module, _)| *module == name) {
                    named.push(name);
                }
            }
        }
    }
    for (member, _) in MEMBERS {
        for (position, _) in line.match_indices(&format!("{member}::")) {
            let before = line[..position].chars().next_back();
            if !before.is_some_and(|c| is_word(c) || c == ':' || c == '.') {
                named.push((*member).to_owned());
            }
        }
    }
    named
}

#[test]
fn no_module_imports_upward_or_sideways() {
    let modules: BTreeMap<&str, &[&str]> = MODULES.iter().copied().collect();
    let mut wrong = Vec::new();
    let mut arrows = 0;
    for (module, file) in sources() {
        let Some(allowed) = modules.get(module.as_str()) else {
            wrong.push(format!("{}: `{module}` is not in the table of modules", file.display()));
            continue;
        };
        let may_name_engine =
            ["front", "archive"].contains(&module.as_str()) || !MEMBERS.iter().any(|(member, _)| *member == module);
        let text = fs::read_to_string(&file).expect("a listed source file can be read");
        for (number, line) in shipped_lines(&text) {
            for named in named_modules(line, may_name_engine) {
                arrows += 1;
                let is_for_all = ["sabotage", "compact"].contains(&named.as_str());
                if named != module && !is_for_all && !allowed.contains(&named.as_str()) {
                    wrong.push(format!("{}:{number}: `{module}` may not import `{named}`", file.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "forbidden imports:\n{}", wrong.join("\n"));
    assert!(arrows > 20, "found only {arrows} imports: the test no longer sees the code");
}

#[test]
fn pure_modules_have_no_clock_thread_socket_or_file() {
    let mut wrong = Vec::new();
    let mut seen = 0;
    for (module, file) in sources() {
        if !PURE.contains(&module.as_str()) && !file.ends_with("wal/record.rs") {
            continue;
        }
        seen += 1;
        let text = fs::read_to_string(&file).expect("a listed source file can be read");
        for (number, line) in shipped_lines(&text) {
            for name in IMPURE {
                if line.contains(name) {
                    wrong.push(format!("{}:{number}: a pure module names `{name}`", file.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "impure modules:\n{}", wrong.join("\n"));
    assert!(seen > 10, "found only {seen} pure files: the test no longer sees the code");
}

#[test]
fn the_engine_names_no_client_protocol() {
    let names = ["redis", "Redis", "RESP", "RequestHeader", "ReplyBody", "ReplyHeader", "Incoming", "request::Request"];
    let engine: Vec<_> =
        sources().into_iter().filter(|(_, file)| file.starts_with(root().join("src/engine"))).collect();
    assert!(engine.len() > 100, "found only {} files: the test no longer sees the code", engine.len());
    let mut wrong = Vec::new();
    for (_, file) in engine {
        let text = fs::read_to_string(&file).expect("a listed source file can be read");
        for (number, line) in shipped_lines(&text) {
            let named = names.iter().filter(|name| line.contains(**name));
            wrong.extend(named.map(|name| format!("{}:{number}: `{name}`", file.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn only_the_engine_decides_who_may_read_c61() {
    for (module, file) in sources().into_iter().filter(|(module, _)| ["front", "runtime"].contains(&module.as_str())) {
        let text = fs::read_to_string(&file).expect("a listed source file can be read");
        let found = shipped_lines(&text).find(|(_, line)| line.contains("Rights::READ"));
        assert_eq!(found, None, "{}: `{module}` must ask `Caller::may_read`", file.display());
    }
}

#[test]
fn unsafe_stays_in_the_modules_that_need_it() {
    let mut wrong = Vec::new();
    for (_, file) in sources() {
        let below = file.strip_prefix(root()).expect("listed below the root").to_string_lossy().into_owned();
        let text = fs::read_to_string(&file).expect("a listed source file can be read");
        for (number, line) in shipped_lines(&text) {
            // etcd has a flag `unsafe-no-fsync`.
            let found = line.split(|c| !is_word(c) && c != '-').any(|word| word == "unsafe");
            if found && !UNSAFE.iter().any(|(path, _)| below.starts_with(path)) {
                wrong.push(format!("{below}:{number}: unsafe outside the modules that need it"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_import_check_sees_a_forbidden_import() {
    assert_eq!(named_modules("use crate::runtime::Io;", true), ["runtime"]);
    assert_eq!(named_modules("use crate::{wal::Wal, time::Time};", true), ["wal", "time"]);
    assert_eq!(named_modules("    let x = protocol::Term(1);", true), ["protocol"]);
    assert_eq!(named_modules("use crate::runtime::Io;", false), Vec::<String>::new());
    assert_eq!(named_modules(r#"("raftkv::runtime", "raftkv::server"),"#, true), Vec::<String>::new());
    assert_eq!(shipped_lines("a\n#[cfg(test)]\nb").count(), 1);
    assert_eq!(shipped_lines("#[cfg(test)]\nmod tests;\na\n#[cfg(test)]\nmod more {").count(), 3);
}
