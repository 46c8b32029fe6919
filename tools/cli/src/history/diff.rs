//! `raftkv history diff`: shows how the keys of a prefix differ between two revisions.

use std::io::{BufWriter, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use backup_reader::KeyDifference;
use base::exit_code;
use clap::Args;
use client::internal::PastKey;
use client::{Expiry, Index};
use notation::{Object, Point, Secrets};
use protocol::timeline::Span;
use serde_json::{Value, json};
use similar::TextDiff;
use terminal::ProgressLine;

use super::readable::{self, SecretWarning, printable_lines};
use crate::args::{Globals, Output};
use crate::backup::BackupArgs;
use crate::history::source::Source;
use crate::keys::scan;
use crate::output;
use crate::output::progress::bar;
use crate::output::report::Report;
use crate::text::{self, json};

/// After this time, the diff of one value stops looking for the fewest changes. It is still correct.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct DiffArgs {
    /// Only keys with this prefix [default: all keys that you may read]
    #[arg(allow_negative_numbers = true)]
    prefix: Option<String>,
    /// The earlier revision or time, such as 14:05 or '10m ago'
    #[arg(long, value_name = "WHEN")]
    pub(super) from: Point,
    /// The later revision or time [default: now]
    #[arg(long, value_name = "WHEN")]
    to: Option<Point>,
    /// Show the data of Kubernetes Secrets, which `-o json` always has
    #[arg(long)]
    show_secrets: bool,
    #[command(flatten)]
    pub(super) source: BackupArgs,
}

pub(super) fn run(source: &mut Source<'_>, globals: &Globals, arguments: &DiffArgs) -> Result<ExitCode, Report> {
    let prefix = arguments.prefix.as_deref().map(text::parse_key).transpose()?;
    let (from, to) = scan::range(&prefix.unwrap_or_default(), None, None);
    let after = source.resolve(globals, &arguments.from)?;
    let up_to = match &arguments.to {
        Some(to) => source.resolve(globals, to)?,
        None => source.extent()?.1.max(after),
    };
    if up_to < after {
        return Err(Report::usage(format!("--from is revision {after}, which is later than --to, revision {up_to}")));
    }
    let mut progress = ProgressLine::default();
    let mut differences = Vec::new();
    for difference in source.differences(Span { from: &from, to: &to, after, up_to, skip: 0 }) {
        let difference = difference?;
        if contents(&difference.before) != contents(&difference.after) {
            differences.push(difference);
        }
        progress.update(|took| bar(differences.len() as u64, 0, None, took));
    }
    progress.clear();
    differences.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    let mut out = BufWriter::new(std::io::stdout().lock());
    let secrets = super::secrets(arguments.show_secrets);
    let mut warning = SecretWarning::new(globals, secrets);
    for difference in &differences {
        let sides = [&difference.before, &difference.after];
        sides.into_iter().filter_map(contents).for_each(|(value, _)| warning.check(value));
        let shown = match globals.output {
            Output::Json => object(difference).to_string(),
            Output::Text => unified(difference, [after, up_to], secrets),
        };
        output::check(output::write_line(&mut out, &shown))?;
    }
    output::check(out.flush())?;
    if differences.is_empty() {
        output::note(globals, &format!("no key differs between the revisions {after} and {up_to}"));
    }
    Ok(ExitCode::from(exit_code::DONE))
}

fn contents(key: &PastKey) -> Option<(&[u8], Expiry)> {
    key.value.as_ref().map(|(entry, expiry)| (&*entry.value, expiry.ends))
}

fn object(KeyDifference { key, before, after, .. }: &KeyDifference) -> Value {
    let side = |key: &PastKey| key.value.as_ref().map(|(entry, _)| json::with_entry(json!({}), entry));
    json!({ "key": json::from_bytes(key), "from": side(before), "to": side(after) })
}

fn unified(difference: &KeyDifference, revisions: [Index; 2], secrets: Secrets) -> String {
    let sides = [contents(&difference.before), contents(&difference.after)];
    let heading = |mark: &str, side: usize| {
        let state = match sides[side] {
            None => ", missing".to_owned(),
            Some((_, Expiry::Never)) => String::new(),
            Some((_, expiry)) => expiry.lease().map_or(", with a TTL".to_owned(), |lease| format!(", lease {lease}")),
        };
        format!("{mark} {}\t(revision {}{state})", text::show(&difference.key), revisions[side])
    };
    let values = sides.map(|side| side.map_or(&[][..], |(value, _)| value));
    let lines = [heading("---", 0), heading("+++", 1), changes(values, secrets)];
    lines.join("\n").trim_end_matches('\n').to_owned()
}

/// Compares objects of Kubernetes by their fields, and other values as they are.
fn changes(values: [&[u8]; 2], secrets: Secrets) -> String {
    let objects = values.map(|value| readable::object(value, secrets));
    let shown = hunks([0, 1].map(|side| objects[side].as_ref().map_or(values[side], String::as_bytes)));
    let remark = match values.map(Object::decode) {
        [Some(old), Some(new)] if secrets == Secrets::Hidden && new.has_other_secrets_than(&old) => {
            "the Secret's hidden values differ; --show-secrets shows them"
        }
        _ if shown.is_empty() && values[0] != values[1] => "the values differ in parts that are not shown",
        _ => "",
    };
    shown + remark
}

/// Returns the hunks of a unified diff, or one line for values that are not both text.
fn hunks(values: [&[u8]; 2]) -> String {
    let as_text = |value| str::from_utf8(value).ok().filter(|text| !text.contains('\0'));
    let [Some(old), Some(new)] = values.map(as_text) else {
        let verb = if values[0] == values[1] { "are equal" } else { "differ" };
        return format!("binary values of {} and {} bytes {verb}", values[0].len(), values[1].len());
    };
    // Most values lack a last line end, which is worth a remark only if the other side has one.
    let marks_line_end = !old.is_empty() && !new.is_empty() && old.ends_with('\n') != new.ends_with('\n');
    let [old, new] = [old, new].map(printable_lines);
    let diff = TextDiff::configure().timeout(SEARCH_TIME_MAX).diff_lines(&old, &new);
    diff.unified_diff().missing_newline_hint(marks_line_end).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_compared_by_their_fields_and_a_secret_says_only_that_it_differs_c159() {
        let stored =
            |kind: &str, data: &str| format!(r#"{{"kind":"{kind}","data":{{"a":"{data}"}},"apiVersion":"v1"}}"#);
        let compare =
            |kind, secrets| changes([stored(kind, "old").as_bytes(), stored(kind, "new").as_bytes()], secrets);
        assert!(compare("ConfigMap", Secrets::Hidden).ends_with(" data:\n-  a: old\n+  a: new\n"));
        assert!(compare("Secret", Secrets::Shown).ends_with(" data:\n-  a: old\n+  a: new\n"));
        assert_eq!(compare("Secret", Secrets::Hidden), "the Secret's hidden values differ; --show-secrets shows them");
    }

    #[test]
    fn text_is_compared_by_lines_and_cannot_steer_the_terminal() {
        assert_eq!(hunks([b"a\nb\n", b"a\n\x1b[2J\r\n"]), "@@ -1,2 +1,2 @@\n a\n-b\n+\\u{1b}[2J\\r\n");
        assert_eq!(hunks([b"80", b"8080"]), "@@ -1 +1 @@\n-80\n+8080\n");
        assert!(hunks([b"80", b"80\n"]).contains("\\ No newline at end of file"));
        assert_eq!(hunks([b"k8s\0", b""]), "binary values of 4 and 0 bytes differ");
    }
}
