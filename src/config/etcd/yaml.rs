//! Reads etcd's `--config-file` into flags. Scalars keep their text, so they are parsed like the values of flags.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use notation::{decode, read_at_most, unquoted};
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, StrInput};

use super::given::Value;
use super::table::Rule;

const FILE_MIB_MAX: u64 = 1;
/// etcd's file has sections with lists. One more level is left for a section that is merged into another.
const DEPTH_MAX: usize = 4;
/// The limit on what aliases expand to.
const EXPANDED_BYTES_MAX: usize = 2 << 20;
/// The limit on the lines that [`with_indented_continuations`] changes. Each takes another pass over the file.
const CONTINUATIONS_MAX: usize = 100;
/// The indentation of these lines, which is deeper than that of any key.
const CONTINUATION_COLUMNS: usize = 64;

/// The line of an error, and its cause.
type Failure = (usize, String);

enum Node {
    /// Null, or a list without items. Unlike an empty string, it leaves a setting at its default.
    Nothing,
    /// A scalar, or the items of a list joined by commas, with those items.
    Text(String, Vec<String>),
    Map(Vec<Entry>),
}

struct Entry {
    key: String,
    line: usize,
    value: Rc<Node>,
}

/// The contents of etcd's file.
#[derive(Default)]
pub(crate) struct File {
    pub(super) keys: Vec<Key>,
    /// The sources of the values that a later line with the same key replaces.
    pub(super) replaced: Vec<String>,
}

/// A key that has a value.
pub(super) struct Key {
    pub(super) flag: String,
    pub(super) value: Value,
    /// Why etcd does not read the key, although it is named after a flag that matters.
    pub(super) misplacement: Option<String>,
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Rc<Node>>,
    expanded: usize,
}

/// An error names the file, the line and the cause.
pub(super) fn read(path: &Path) -> Result<File, String> {
    let bytes = std::fs::File::open(path).and_then(|file| read_at_most(file, FILE_MIB_MAX));
    let bytes = bytes.map_err(|error| format!("cannot read configuration file {}: {error}", path.display()))?;
    of_contents(&bytes, path)
}

/// Parses the contents of the file at `path`.
pub(crate) fn of_contents(bytes: &[u8], path: &Path) -> Result<File, String> {
    let file = decode(bytes).and_then(|text| {
        let indented = with_indented_continuations(&text);
        parse(indented.as_deref().unwrap_or(&text), path)
    });
    file.map_err(|(line, why)| format!("{}:{line}: {why}", path.display()))
}

/// Indents the lines that continue a value in brackets or quotes, which does not change that value. YAML 1.2 demands
/// this, even of a closing bracket, but etcd's parser does not. Returns `None` if the text has another fault, so that a
/// missing bracket or quote is reported where it is missing.
fn with_indented_continuations(text: &str) -> Option<String> {
    let mut lines: Vec<String> = text.split_inclusive('\n').map(str::to_owned).collect();
    let indentation = " ".repeat(CONTINUATION_COLUMNS);
    for _ in 0..=CONTINUATIONS_MAX {
        let text = lines.concat();
        let mut events = Parser::new_from_str(&text);
        let last = events.find(|event| matches!(event, Err(_) | Ok((Event::StreamEnd, _))));
        let Some(Err(error)) = last else { return Some(text.clone()) };
        let lines_before = match error.info() {
            "invalid indentation" | "invalid indentation in flow construct" => error.marker().line().checked_sub(1)?,
            // This error has the line of the opening quote.
            "invalid indentation in quoted scalar" => error.marker().line(),
            _ => return None,
        };
        let line = lines.iter_mut().skip(lines_before).find(|line| !line.starts_with(&indentation))?;
        line.insert_str(0, &indentation);
    }
    None
}

fn parse(text: &str, path: &Path) -> Result<File, Failure> {
    let mut reader = Reader { parser: Parser::new_from_str(text), anchors: BTreeMap::new(), expanded: 0 };
    let mut file = File::default();
    loop {
        let (event, line) = reader.next()?;
        match event {
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => continue,
            Event::StreamEnd => return Ok(file),
            _ => {}
        }
        match &*reader.node(event, line, 0)? {
            Node::Nothing => {}
            Node::Text(text, _) if text.is_empty() => {}
            Node::Text(..) => return Err((line, "etcd's file has lines such as `name: default`".to_owned())),
            Node::Map(_) if !file.keys.is_empty() => return Err((line, "the file has a second document".to_owned())),
            Node::Map(entries) => reader.flatten(entries, "", path, &mut file)?,
        }
    }
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), Failure> {
        let not_yaml = |error: ScanError| (error.marker().line().max(1), format!("this is not YAML: {}", error.info()));
        let next = self.parser.next().transpose().map_err(not_yaml)?;
        Ok(next.map_or((Event::StreamEnd, 1), |(event, span)| (event, span.start.line().max(1))))
    }

    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Rc<Node>, Failure> {
        let (anchor, node) = match event {
            _ if depth > DEPTH_MAX => return Err((line, "this is nested deeper than any setting".to_owned())),
            Event::Alias(anchor) => {
                return self.anchors.get(&anchor).cloned().ok_or((line, "this alias refers to itself".to_owned()));
            }
            Event::Scalar(text, style, anchor, _) => {
                let is_null = style == ScalarStyle::Plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                (anchor, if is_null { Node::Nothing } else { Node::Text(text.trim().to_owned(), Vec::new()) })
            }
            Event::SequenceStart(anchor, _) => (anchor, self.list(depth)?),
            Event::MappingStart(anchor, _) => (anchor, self.map(depth)?),
            _ => return Err((line, "a value is missing".to_owned())),
        };
        let node = Rc::new(node);
        self.anchors.insert(anchor, node.clone());
        Ok(node)
    }

    fn text(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<String, Failure> {
        match &*self.node(event, line, depth)? {
            Node::Nothing => self.expand("", line),
            Node::Text(text, _) => self.expand(text, line),
            Node::Map(_) => Err((line, "a section is not allowed here".to_owned())),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Node, Failure> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) if items.is_empty() => return Ok(Node::Nothing),
                (Event::SequenceEnd, _) => return Ok(Node::Text(items.join(","), items)),
                (event, line) => items.push(self.text(event, line, depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Node, Failure> {
        let mut entries = Vec::new();
        loop {
            let (event, line) = self.next()?;
            if event == Event::MappingEnd {
                return Ok(Node::Map(entries));
            }
            // Go matches keys whatever their case.
            let key = self.text(event, line, depth + 1)?.to_lowercase();
            let (event, value_line) = self.next()?;
            let value = self.node(event, value_line, depth + 1)?;
            entries.push(Entry { key, line, value });
        }
    }

    /// Copies text that an alias may repeat many times.
    fn expand(&mut self, text: &str, line: usize) -> Result<String, Failure> {
        self.expanded += text.len() + size_of::<Value>();
        let fits = self.expanded <= EXPANDED_BYTES_MAX;
        fits.then(|| text.to_owned()).ok_or((line, "the file has more values than etcd has settings".to_owned()))
    }

    /// Adds the entries of `section`, which is empty at the top, to `file`.
    fn flatten(&mut self, entries: &[Entry], section: &str, path: &Path, file: &mut File) -> Result<(), Failure> {
        let merged = entries.iter().filter(|entry| entry.key == "<<").flat_map(|entry| match &*entry.value {
            Node::Map(merged) => &merged[..],
            Node::Nothing | Node::Text(..) => std::slice::from_ref(entry),
        });
        let own: BTreeMap<&str, &Entry> = entries.iter().map(|entry| (entry.key.as_str(), entry)).collect();
        let inherited = merged.filter(|entry| entry.key == "<<" || !own.contains_key(entry.key.as_str()));
        for Entry { key, line, value } in entries.iter().filter(|entry| entry.key != "<<").chain(inherited) {
            let key = self.expand(key, *line)?;
            let flag = flag_of(section, &key);
            let (text, items) = match &**value {
                Node::Map(inner) if section.is_empty() && SECTIONS.contains(&key.as_str()) => {
                    let start = file.keys.len();
                    self.flatten(inner, &key, path, file)?;
                    if own.get(key.as_str()).is_some_and(|last| !Rc::ptr_eq(&last.value, value)) {
                        for replaced in file.keys[start..].iter_mut().filter(|inner| matters(&inner.flag)) {
                            replaced.misplacement = Some(format!("etcd reads only the last `{key}`"));
                        }
                    }
                    continue;
                }
                Node::Nothing => continue,
                Node::Map(inner) if inner.is_empty() => continue,
                Node::Map(_) if matters(&flag) => {
                    return Err((*line, format!("`{}` is not a section of etcd's file", key.escape_debug())));
                }
                // The key is ignored, so its value only has to be present.
                Node::Map(_) => ("{...}", &[][..]),
                Node::Text(text, items) => (text.as_str(), items.as_slice()),
            };
            let source = format!("{} ({}:{line})", key.escape_debug(), path.display());
            let text = self.expand(text, *line)?;
            let items = items.iter().map(|item| self.expand(item, *line)).collect::<Result<Vec<_>, _>>()?;
            // As in etcd, the last value of a key holds. An empty one removes no restriction, though.
            let last = own.get(key.as_str()).map(|last| &*last.value);
            if matches!(last, Some(Node::Text(last, _)) if !last.is_empty() && *last != text) {
                file.replaced.push(source);
            } else {
                let is_misplaced = matters(&flag) && place_of(&flag) != (section, key.as_str());
                let misplacement = is_misplaced.then(|| describe_place(&flag));
                file.keys.push(Key { flag, value: Value { text, items, source }, misplacement });
            }
        }
        Ok(())
    }
}

const OF_CLIENTS: &str = "client-transport-security";
const OF_PEERS: &str = "peer-transport-security";
const OF_DISCOVERY: &str = "discovery-config";
const SECTIONS: [&str; 4] = [OF_CLIENTS, OF_PEERS, OF_DISCOVERY, "socket-options"];

/// The keys of the two sections about TLS. etcd takes a revocation list only in a Go field, which raftkv refuses, so
/// `crl-file` stands in for that.
const TLS_KEYS: [&str; 11] = [
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
    "allowed-cn",
    "allowed-hostname",
    "skip-client-san-verification",
    "crl-file",
];

/// Returns true if raftkv honours or refuses the flag.
pub(super) fn matters(flag: &str) -> bool {
    Rule::of(flag).and_then(Rule::takes).is_some()
}

/// Returns the flag that a key of a section is named after.
fn flag_of(section: &str, key: &str) -> String {
    let key = unquoted(key);
    let prefix = match (section, key) {
        (OF_CLIENTS, "allowed-cn" | "allowed-hostname") => "client-cert-",
        (OF_CLIENTS, "crl-file" | "skip-client-san-verification") => "client-",
        (OF_PEERS, "allowed-cn" | "allowed-hostname") => "peer-cert-",
        (OF_PEERS, _) => "peer-",
        (OF_DISCOVERY, _) => "discovery-",
        ("socket-options", _) => "socket-",
        _ => "",
    };
    format!("{prefix}{key}")
}

/// Returns the one section and key at which etcd reads a flag that matters (C-120).
fn place_of(flag: &str) -> (&str, &str) {
    let of_tls = [OF_CLIENTS, OF_PEERS].into_iter().flat_map(|section| TLS_KEYS.map(|key| (section, key)));
    let mut places = of_tls.chain([(OF_DISCOVERY, "endpoints"), (OF_DISCOVERY, "token")]);
    places.find(|(section, key)| flag_of(section, key) == flag).unwrap_or(("", flag))
}

pub(super) fn describe_place(flag: &str) -> String {
    match place_of(flag) {
        ("", key) => format!("its place is `{key}` at the top level"),
        (section, key) => format!("its place is `{key}` in the section `{section}`"),
    }
}
