//! Folds sampled stacks into a call tree with sample counts.

use std::collections::BTreeMap;

/// The function in which Rust starts the code of every thread. Its own callers are the same everywhere, and a copy of a
/// large stack ends at varying places among them, which would split a thread's graph.
const THREAD_START: &str = "__rust_begin_short_backtrace";

/// The call tree. The root's children are the threads.
#[derive(Debug, Default)]
pub(super) struct Stacks {
    pub(super) root: Node,
}

/// A function in the call tree.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    /// The number of samples in this function and its callees.
    pub(super) samples: u64,
    pub(super) callees: BTreeMap<String, Node>,
    pub(super) origin: CodeOrigin,
}

/// The origin of a function's code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CodeOrigin {
    /// A thread name, not a function.
    #[default]
    Thread,
    /// A raftkv crate.
    Ours,
    /// Other user-space code.
    Library,
    Kernel,
}

impl Stacks {
    /// Parses the output of `perf script -F comm,tid,ip,sym,dso`. Each sample is a line with the thread, one line per
    /// frame (innermost first), and an empty line.
    pub(super) fn parse(script: &str) -> Stacks {
        let mut stacks = Stacks::default();
        for sample in script.split("\n\n") {
            let mut lines = sample.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
            let Some(thread) = lines.next() else { continue };
            // The last word is the thread's id.
            let name = thread.trim().rsplit_once(char::is_whitespace).map_or(thread, |(name, _)| name.trim());
            let frames: Vec<(String, CodeOrigin)> =
                lines.filter_map(frame).take_while(|(name, _)| !name.contains(THREAD_START)).collect();
            stacks.add(name, frames.into_iter().rev());
        }
        stacks
    }

    pub(super) fn samples(&self) -> u64 {
        self.root.samples
    }

    /// Adds one sample. `frames` starts with the outermost frame.
    fn add(&mut self, thread: &str, frames: impl Iterator<Item = (String, CodeOrigin)>) {
        self.root.samples += 1;
        let mut node = &mut self.root;
        for (name, origin) in std::iter::once((thread.to_owned(), CodeOrigin::Thread)).chain(frames) {
            node = node.callees.entry(name).or_default();
            node.samples += 1;
            node.origin = origin;
        }
    }
}

impl Node {
    /// Returns the height of this subtree, including this node.
    pub(super) fn depth(&self) -> usize {
        1 + self.callees.values().map(Node::depth).max().unwrap_or(0)
    }
}

/// Parses a line such as `  55d0c0ffee name of a function (/path/of/the/program)`.
fn frame(line: &str) -> Option<(String, CodeOrigin)> {
    let (_, rest) = line.trim().split_once(' ')?;
    let (symbol, object) = rest.rsplit_once(" (").unwrap_or((rest, ""));
    let name = readable(symbol.trim());
    let is_kernel = object.starts_with("[kernel") || object.starts_with("[guest.kernel") || object.starts_with("[vdso");
    // The names of all our crates start with "raftkv".
    let is_ours = name.contains("raftkv");
    let origin = match (is_kernel, is_ours) {
        (true, _) => CodeOrigin::Kernel,
        (_, true) => CodeOrigin::Ours,
        _ => CodeOrigin::Library,
    };
    Some((name, origin))
}

/// Demangles a Rust symbol if necessary and removes its hash suffix.
fn readable(symbol: &str) -> String {
    let symbol = undo_mangling(symbol).unwrap_or_else(|| symbol.to_owned());
    let without_hash = match symbol.rsplit_once("::h") {
        Some((path, hash)) if hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) => path,
        _ => &symbol,
    };
    without_hash.to_owned()
}

/// Demangles `_ZN6raftkv3foo17h0123456789abcdefE` to `raftkv::foo::h0123456789abcdef`.
fn undo_mangling(symbol: &str) -> Option<String> {
    let mut rest = symbol.strip_prefix("_ZN")?;
    let mut parts = Vec::new();
    while !rest.starts_with('E') {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let length: usize = rest[..digits].parse().ok()?;
        parts.push(rest.get(digits..digits + length)?);
        rest = &rest[digits + length..];
    }
    let escapes = [
        ("$LT$", "<"),
        ("$GT$", ">"),
        ("$u20$", " "),
        ("$RF$", "&"),
        ("$C$", ","),
        ("..", "::"),
        ("$u7b$", "{"),
        ("$u7d$", "}"),
    ];
    let path = parts.join("::");
    Some(escapes.iter().fold(path, |path, (escaped, plain)| path.replace(escaped, plain)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "\
raft-0 with blanks   77 \n\t    7f01 raftkv::raft::step::h0123456789abcdef (/usr/bin/raftkv)\n\t    7f02 main (/usr/bin/raftkv)\n
raft-0 with blanks   77 \n\tffffffff81 tcp_sendmsg ([kernel.kallsyms])\n\t    7f03 _ZN6raftkv4send17h0123456789abcdefE (/usr/bin/raftkv)\n\t    7f02 main (/usr/bin/raftkv)\n
wal  78 \n\t    7f09 [unknown] (/lib/libc.so.6)\n";

    #[test]
    fn stacks_become_a_tree() {
        let stacks = Stacks::parse(SCRIPT);
        assert_eq!((stacks.samples(), stacks.root.depth()), (3, 5));
        let threads: Vec<(&str, u64)> =
            stacks.root.callees.iter().map(|(name, node)| (name.as_str(), node.samples)).collect();
        assert_eq!(threads, [("raft-0 with blanks", 2), ("wal", 1)]);
        let main = &stacks.root.callees["raft-0 with blanks"].callees["main"];
        assert_eq!((main.samples, main.origin), (2, CodeOrigin::Library));
        assert_eq!(main.callees["raftkv::raft::step"].origin, CodeOrigin::Ours);
        assert_eq!(main.callees["raftkv::send"].callees["tcp_sendmsg"].origin, CodeOrigin::Kernel);
    }

    #[test]
    fn stacks_that_are_cut_above_the_start_of_their_thread_are_merged() {
        let own = "io-0 7\n\t1 __send (libc.so.6)\n\t2 raftkv::flush (raftkv)\n\
            \t3 std::sys::backtrace::__rust_begin_short_backtrace (raftkv)\n";
        let stacks = Stacks::parse(&format!("{own}\t4 clone3 (libc.so.6)\n\n{own}\tff [unknown] ([unknown])\n"));
        assert_eq!(stacks.root.callees["io-0"].callees["raftkv::flush"].callees["__send"].samples, 2);
    }

    #[test]
    fn nothing_sampled_is_an_empty_tree() {
        assert_eq!(Stacks::parse("").samples(), 0);
        assert_eq!(Stacks::parse("\n\n# a comment\n").samples(), 0);
    }
}
