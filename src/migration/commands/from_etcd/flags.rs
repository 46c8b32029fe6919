//! Judges the members' command lines, and says whose other settings nobody has seen (C-219). It does no I/O.

use std::collections::BTreeSet;

use config::CommandLine;
use etcd_format::Obstacle;
use net::grpc::printable;
use serde_json::Value;

/// The page on which etcd shows its command line.
pub(crate) const PAGE: &str = "/debug/vars";

const ON_EACH_HOST: &str = "run `move check` on each of these hosts with --env-file, --manifest, --config-file or \
                            `-- FLAGS`; that also checks its certificates, memory and disk";

pub(crate) struct MemberFlags {
    pub(crate) name: String,
    /// `None` if the member does not show its command line.
    line: Option<CommandLine>,
}

impl MemberFlags {
    pub(crate) fn of(name: &str, page: Option<&str>) -> MemberFlags {
        let words = page.and_then(|page| {
            let mut variables: Value = serde_json::from_str(page).ok()?;
            serde_json::from_value::<Vec<String>>(variables.get_mut("cmdline")?.take()).ok()
        });
        let line = words.and_then(|words| Some(CommandLine::judge(words.get(1..)?)));
        MemberFlags { name: name.to_owned(), line }
    }

    /// Returns a warning if the settings that were given for this member lack flags with which it runs.
    pub(crate) fn beyond(&self, given: &BTreeSet<String>) -> Option<Obstacle> {
        let lacking = Vec::from_iter(self.line.as_ref()?.flags.difference(given).map(|flag| format!("--{flag}")));
        let what = format!("the given settings lack these flags of {}: {}", self.name, lacking.join(", "));
        (!lacking.is_empty())
            .then(|| Obstacle::new("unseen_settings", printable(what.as_bytes()), "add them after `--`"))
    }

    fn unseen(&self) -> String {
        match &self.line {
            None => "the flags and variables".to_owned(),
            Some(CommandLine { file: Some(file), .. }) => format!("the settings in {file}"),
            Some(_) => "the ETCD_* variables".to_owned(),
        }
    }
}

/// Returns the flags with which raftkv would not start.
pub(crate) fn refused(members: &[MemberFlags]) -> Vec<Obstacle> {
    let remedy = "change the flag, and restart etcd; or change it at the swap, and add --flags-will-change";
    let found = grouped(members, |member| member.line.iter().flat_map(|line| line.refusals.clone()).collect());
    found.map(|(why, names)| Obstacle::new("flag", format!("on {names}, {why}"), remedy)).collect()
}

/// Returns the warnings about members whose whole settings were not given to this check.
pub(crate) fn warnings(members: &[MemberFlags]) -> Vec<Obstacle> {
    let limited = grouped(members, |member| member.line.iter().flat_map(|line| line.warnings.clone()).collect());
    let limited = limited.map(|(what, names)| Obstacle::new("flag", format!("on {names}, {what}"), ""));
    let doubted = grouped(members, |member| member.line.iter().filter_map(|line| line.doubt.clone()).collect());
    let doubted = doubted.map(|(why, names)| {
        Obstacle::new("flag", format!("raftkv would not start on {names} with the flags alone: {why}"), ON_EACH_HOST)
    });
    let unseen = grouped(members, |member| vec![member.unseen()]).map(|(what, names)| {
        Obstacle::new("unseen_settings", format!("{what} of {names} were not checked"), ON_EACH_HOST)
    });
    limited.chain(doubted).chain(unseen).collect()
}

/// Returns each distinct finding with the names of the members that have it.
fn grouped(
    members: &[MemberFlags],
    findings: impl Fn(&MemberFlags) -> Vec<String>,
) -> impl Iterator<Item = (String, String)> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for member in members {
        for finding in findings(member) {
            match groups.iter_mut().find(|(known, _)| *known == finding) {
                Some((_, names)) => names.push(&member.name),
                None => groups.push((finding, vec![&member.name])),
            }
        }
    }
    Vec::from_iter(groups.iter().map(|(finding, names)| (printable(finding.as_bytes()), names.join(", ")))).into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_is_named_with_what_was_not_seen_c219() {
        let members = [
            ("a", Some(r#"{"cmdline": ["etcd", "--proxy=on"]}"#)),
            ("b", Some(r#"{"cmdline": ["etcd", "--proxy=on"]}"#)),
            ("c", Some(r#"{"cmdline": ["etcd", "--config-file=\u001bf"]}"#)),
            ("d", Some("404 page not found")),
            ("e", Some(r#"{"cmdline": []}"#)),
            ("f", None),
        ]
        .map(|(name, page)| MemberFlags::of(name, page));
        let texts = |findings: Vec<Obstacle>| Vec::from_iter(findings.into_iter().map(|finding| finding.what));
        assert!(matches!(&texts(refused(&members))[..], [only] if only.starts_with("on a, b, --proxy cannot")));
        let unseen = ["the ETCD_* variables of a, b", "the settings in  f of c", "the flags and variables of d, e, f"];
        assert_eq!(texts(warnings(&members)), unseen.map(|what| format!("{what} were not checked")));
    }
}
