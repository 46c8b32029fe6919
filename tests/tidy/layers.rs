//! Checks the rules of the layers that cargo cannot enforce: the order of the modules inside a crate, which code is
//! pure, and where `unsafe` may stand. The manifests decide which crate may use which.

use std::collections::BTreeMap;

use crate::sources::{Line, is_word, shipped};

/// The layers inside a crate, from the lowest. A module may import only from the layers before its own.
const LAYERS: &[(&str, &[&[&str]])] = &[
    (
        "src/base/",
        &[
            &["account", "cautions", "exit_code", "limits", "marks", "random", "seccomp", "time"],
            &["bucket", "disk", "mailbox", "metrics", "pool"],
            &["exit"],
        ],
    ),
    ("src/storage/", &[&["limits"], &["losses", "unlinked"], &["snapshot", "space", "wal"]]),
    (
        "src/s3/",
        &[
            &["error", "files", "replies", "retry"],
            &["host"],
            &["place", "profile"],
            &["http"],
            &["login"],
            &["bucket", "witness"],
        ],
    ),
    ("src/engine/", &[&["limits", "unsupported"], &["audit", "replica"], &["node", "slow"], &["service"]]),
    ("src/datadir/", &[&["data_directory"], &["restore"], &["inspect", "layout"], &["recover"], &["enrol"]]),
    ("src/server/", &[&["background", "limits", "supervisor"], &["logging"], &["system"], &["net"], &["runtime"]]),
];

const REPLICA: &str = "src/engine/replica/";

/// The layers inside the replica, from the lowest. The last five are the routers.
const REPLICA_LAYERS: &[&[&str]] = &[
    &["interface"],
    &["chores", "published", "queue"],
    &["formation", "states"],
    &["appender", "memory", "watches"],
    &["apply", "disks", "reads", "relay", "snapshots"],
    &["history", "leadership", "renewals"],
    &["membership"],
    &["witness", "writes"],
    &["local"],
    &["member"],
    &["forming"],
    &["mod"],
    &["controls"],
];

const RUNTIME: &str = "src/server/runtime/";

/// The layers of the server's threads, from the lowest. `shared` has data and knows no thread. `reporter` stands above
/// the threads whose state it reports, and below those that serve its reports.
const RUNTIME_LAYERS: &[&[&str]] = &[
    &["plumbing", "routes", "signals"],
    &["shared"],
    &["addresses", "certificates", "handshakes", "memory", "names", "witness"],
    &["connections", "passwords", "reporter"],
    &["lifecycle"],
    &["wal_loop"],
    &["bulk_worker"],
    &["io_loop"],
    &["diagnostics"],
    &["admin", "raft_loop"],
    &["mod"],
];

/// The modules that belong to no layer: a crate's root.
const UNLAYERED: &[&str] = &["lib"];

/// The code that uses no thread, clock, socket or file, and so may name nothing in [`IMPURE`].
const PURE: &[&str] = &[
    "protocol/",
    "src/base/limits",
    "src/base/random.rs",
    "src/engine/node/",
    "src/engine/replica/",
    "src/engine/service/",
    "src/etcd-wire/",
    "src/front/",
    "src/health/",
    "src/kv/",
    "src/raft/",
    "src/storage/wal/record.rs",
];
const IMPURE: &[&str] =
    &["std::fs", "std::net", "std::time::Instant", "std::time::SystemTime", "std::thread", "std::env"];

/// The paths that may hold `unsafe`, and why.
const UNSAFE: &[(&str, &str)] = &[
    ("src/base/disk/", "maps, mincore, O_DIRECT alignment"),
    ("src/base/mailbox", "batches that change owner"),
    ("src/base/pool/", "slabs"),
    ("src/base/seccomp.rs", "a child process that tries a call"),
    ("src/kv/", "the skip list"),
    ("src/storage/wal/segment.rs", "the mapped segment"),
    ("src/s3/host.rs", "the signal mask of a child process"),
    ("src/server/system.rs", "signals, socket options"),
    ("src/server/logging/", "signals"),
    ("src/notation/environment.rs", "removing variables before there are threads"),
    ("tools/cli/src/", "child processes, terminals"),
    ("bench/generator/src/", "storage measurements, signals, CPU times"),
    ("bench/src/stores/program.rs", "child processes"),
];

/// Fails with all shipped lines under `paths` that break a rule.
#[track_caller]
fn assert_no_line(paths: &[&str], rule: &str, breaks_rule: impl Fn(&Line) -> bool) {
    let lines = paths.iter().flat_map(|path| shipped(path));
    let wrong: Vec<String> = lines.filter(|line| breaks_rule(line)).map(Line::to_string).collect();
    assert!(wrong.is_empty(), "{rule}:\n{}", wrong.join("\n"));
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|c| !is_word(c)).next().unwrap_or_default()
}

/// The modules of its own crate that a line names, as `crate::a` or `crate::{a, b}`.
fn imported_modules(code: &str) -> Vec<&str> {
    let mut modules = Vec::new();
    for path in code.split("crate::").skip(1) {
        match path.strip_prefix('{') {
            Some(list) => modules.extend(list.split(',').map(first_word)),
            None => modules.push(first_word(path)),
        }
    }
    modules
}

#[test]
fn no_module_imports_upward_or_sideways() {
    for (folder, layers) in LAYERS {
        let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
        assert_no_line(&[folder], "a module may import only from lower layers", |line| {
            let module = first_word(&line.file[folder.len()..]);
            if UNLAYERED.contains(&module) {
                return false;
            }
            let own = layer_of(module).unwrap_or_else(|| panic!("add {folder}{module} to LAYERS"));
            imported_modules(&line.code).into_iter().any(|other| other != module && layer_of(other) >= Some(own))
        });
    }
}

#[test]
fn the_import_check_sees_each_form_of_import() {
    assert_eq!(imported_modules("use crate::runtime::Io;"), ["runtime"]);
    assert_eq!(imported_modules("use crate::{wal::Wal, space};"), ["wal", "space"]);
    assert_eq!(imported_modules("crate::net::dial(crate::limits::PORT)"), ["net", "limits"]);
}

#[test]
fn pure_modules_have_no_clock_thread_socket_or_file() {
    assert_no_line(PURE, "pure code takes time and I/O as arguments", |line| line.names_any(IMPURE));
}

/// The first segment of each path that follows `prefix` in `code`, as in `prefix::a::b` or `prefix::{a, b::c}`.
fn names_after<'a>(prefix: &str, code: &'a str) -> Vec<&'a str> {
    let mut names = Vec::new();
    for (at, _) in code.match_indices(prefix).filter(|(at, _)| !code[..*at].ends_with(':')) {
        let path = &code[at + prefix.len()..];
        match path.strip_prefix('{') {
            Some(list) => names.extend(list.split('}').next().unwrap_or_default().split(',').map(first_word)),
            None => names.push(first_word(path)),
        }
    }
    names.retain(|name| !["", "super"].contains(name));
    names
}

/// The names that a file takes from the root module of `folder`. `path` is relative to that folder.
fn names_from_root<'a>(folder: &str, path: &str, code: &'a str) -> Vec<&'a str> {
    let root = folder.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let depth = path.trim_end_matches("/mod.rs").split('/').count();
    [names_after(&format!("crate::{root}::"), code), names_after(&"super::".repeat(depth), code)].concat()
}

/// The module that a name in a root module stands for: the name itself, or the source of a re-export.
fn module_of<'a>(name: &'a str, root: &'a str, layers: &[&[&str]]) -> &'a str {
    let imports = root.split("use ").skip(1).filter_map(|rest| rest.split(';').next());
    let mut sources = imports.filter(|import| import.split(|c| !is_word(c)).any(|word| word == name));
    let is_module = layers.concat().contains(&name);
    let source = sources.next().map(|import| first_word(import.trim_start_matches("self::")));
    if is_module { name } else { source.unwrap_or("mod") }
}

/// Fails if a module in `folder` imports from its own layer or from a higher one.
#[track_caller]
fn assert_layers(folder: &str, layers: &[&[&str]]) {
    let mut files = BTreeMap::<&str, String>::new();
    for line in shipped(folder) {
        *files.entry(&line.file[folder.len()..]).or_default() += &format!("{}\n", line.code);
    }
    let layer_of = |module: &str| {
        let layer = layers.iter().position(|layer| layer.contains(&module));
        layer.unwrap_or_else(|| panic!("add {module} to the layers of {folder}"))
    };
    let mut imports = Vec::new();
    for (path, code) in &files {
        let names = names_from_root(folder, path, code).into_iter();
        let modules = names.map(|name| (name, module_of(name, &files["mod.rs"], layers)));
        imports.extend(modules.filter(|(_, module)| *module != first_word(path)).map(|import| (path, import)));
    }
    assert!(imports.len() > 50, "found only {} imports", imports.len());
    imports.retain(|(path, (_, module))| layer_of(module) >= layer_of(first_word(path)));
    assert!(imports.is_empty(), "a module may import only from lower layers: {imports:#?}");
}

#[test]
fn no_part_of_the_replica_imports_upward_or_sideways() {
    assert_layers(REPLICA, REPLICA_LAYERS);
}

#[test]
fn no_thread_of_the_server_imports_upward_or_sideways() {
    assert_layers(RUNTIME, RUNTIME_LAYERS);
}

#[test]
fn the_check_of_a_folder_follows_super_and_re_exports() {
    let code =
        "use super::{Effects,\n    memory::Memory};\nuse super::super::Local;\nuse crate::replica::writes::Writes;";
    assert_eq!(names_from_root(REPLICA, "reads/mod.rs", code), ["writes", "Effects", "memory"]);
    assert_eq!(names_from_root(REPLICA, "reads/lease.rs", code), ["writes", "Local"]);
    let root = "use self::local::Local;\npub use interface::{\n    Effects, Input,\n};\npub struct Replica;";
    let modules = ["Local", "Input", "memory", "Replica"].map(|name| module_of(name, root, REPLICA_LAYERS));
    assert_eq!(modules, ["local", "interface", "memory", "mod"]);
}

#[test]
fn the_engine_names_no_client_protocol() {
    let crates = ["src/base/", "src/raft/", "src/kv/", "src/storage/", "src/engine/"];
    let names = ["redis", "Redis", "RESP", "RequestHeader", "ReplyBody", "ReplyHeader", "Incoming", "request::Request"];
    assert_no_line(&crates, "client protocols belong in `front`", |line| line.names_any(&names));
}

#[test]
fn only_the_engine_decides_who_may_read_c61() {
    assert_no_line(&["src/front/", "src/server/"], "ask `Caller::may_read`", |line| line.names_any(&["Rights::READ"]));
}

#[test]
fn unsafe_stays_in_the_modules_that_need_it() {
    assert_no_line(&[""], "`unsafe` may stand only in the paths of UNSAFE", |line| {
        // etcd has a flag `unsafe-no-fsync`.
        let is_unsafe = line.code.split(|c| !is_word(c) && c != '-').any(|word| word == "unsafe");
        is_unsafe && !UNSAFE.iter().any(|(path, _)| line.file.starts_with(path))
    });
}
