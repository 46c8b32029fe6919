//! The Redis ports (C-65 to C-75): each rule on a front end that is turned by hand, then between real processes.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "real processes take real time")]

#[path = "../linearizability/history.rs"]
#[allow(dead_code, reason = "other clients have more kinds of operations")]
mod history;
mod kills;
#[path = "../linearizability/lifetimes.rs"]
mod lifetimes;
#[path = "../linearizability/needed.rs"]
mod needed;
mod rig;
mod rules;
mod servers;
#[path = "../support/mod.rs"]
mod support;
#[path = "../linearizability/wgl.rs"]
mod wgl;

/// `...` in `expected` stands for any text.
#[track_caller]
fn assert_replies(replies: &str, expected: &str) {
    let pattern = expected.replace('[', "\\[").replace("...", "*");
    assert!(
        engine::resp::glob::matches(pattern.as_bytes(), replies.as_bytes()),
        "\n{replies:.2000}\nis not\n{expected}"
    );
}
