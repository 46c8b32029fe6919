//! Tests of the shipped program: real processes, sockets and files. They are one binary, so that their waits overlap.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "real processes take real time")]

mod admin;
mod allocation;
mod archive;
mod backup;
mod bench;
mod client_access;
mod client_example;
mod cluster;
mod commit;
mod diagnostics;
mod directories;
mod diverged;
mod durability;
mod etcd;
mod exactly_once;
mod explain;
mod floods;
mod full_disk;
mod harness;
mod history;
mod hostile;
mod input;
mod jobs;
mod live_copies;
mod locks;
mod logging;
mod members;
mod memory;
mod names;
mod newer_formats;
mod operators;
mod paths;
mod pinning;
mod protocol;
mod protocol_page;
mod queue;
mod recover;
mod redis;
mod restarts;
mod service;
mod settings;
mod snapshots;
mod sole_member;
mod stalls;
mod stored;
mod tls;
mod transcripts;
mod tutorial;
mod undo;
mod upgrade;
mod users;
mod versions;
mod watch;

// The client's example uses this crate name.
extern crate client as raftkv_client;
