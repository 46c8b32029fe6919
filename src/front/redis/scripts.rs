//! EVAL without Lua. Known scripts from client libraries are recognised by the hash of their normalised text, and run as programs (C-71).

mod forms;

use std::collections::BTreeMap;
use std::sync::Mutex;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY as SHA1, digest};

use super::call::Call;
use super::compiler::{Compiler, Keyword, integer, take};
use super::errors::{self, Done, Halt};
use super::locked;
use super::shape::Shape;
use crate::redis::limits::{SCRIPT_BYTES_MAX, SCRIPTS_MAX};
use crate::resp::Arguments;
use forms::{Form, KNOWN};

/// A SHA-1 in lower-case hexadecimal digits.
type Sha = [u8; 40];

/// The scripts that clients have sent to this node, by the SHA-1 of their exact text. If a script is evicted, clients send it again.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    known: Mutex<BTreeMap<Sha, Form>>,
}

impl Loaded {
    fn find(&self, name: &[u8]) -> Option<Form> {
        let name = Sha::try_from(name).ok()?.map(|digit| digit.to_ascii_lowercase());
        locked(&self.known).get(&name).copied()
    }

    fn load(&self, text: &[u8]) -> Done<(Sha, Form)> {
        const UNKNOWN: &str = "ERR raftkv runs no Lua, and this is not one of its built-in lock and rate-limit scripts; use \
                               DELEX key IFEQ value, SET key value IFEQ old, or transactions (WATCH, MULTI, EXEC)";
        let name = sha(text);
        if let Some(form) = self.find(&name) {
            return Ok((name, form));
        }
        let normal = (text.len() <= SCRIPT_BYTES_MAX).then(|| sha(&normalised(text)));
        let Some(&(_, form)) = KNOWN.iter().find(|(known, _)| Some(**known) == normal) else {
            return Err(Halt::unsupported(format!("the Lua script with the SHA-1 {}", name.escape_ascii()), UNKNOWN));
        };
        let mut loaded = locked(&self.known);
        if loaded.len() >= SCRIPTS_MAX {
            loaded.clear();
        }
        loaded.insert(name, form);
        Ok((name, form))
    }
}

pub(super) fn eval(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [text] = take(&mut arguments)?;
    run(program.scripts.load(text)?.1, program, arguments)
}

pub(super) fn evalsha(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [name] = take(&mut arguments)?;
    let form = program.scripts.find(name).ok_or(Halt::failed("NOSCRIPT No matching script. Please use EVAL."))?;
    run(form, program, arguments)
}

pub(super) fn script(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let ([subcommand], scripts, mut out) = (take(&mut arguments)?, &call.shared.scripts, call.out());
    match (Keyword::of(subcommand).bytes(), arguments.len()) {
        (b"load", 1) => out.bulk(scripts.load(arguments.next().unwrap_or_default())?.0),
        (b"exists", count @ 1..) => {
            arguments.fold(out.array(count), |out, name| out.integer(scripts.find(name).is_some().into()))
        }
        (b"flush", 0 | 1) => {
            locked(&scripts.known).clear();
            out.status("OK")
        }
        _ => return Err(errors::unknown_subcommand(subcommand, "SCRIPT LOAD, EXISTS and FLUSH")),
    };
    Ok(())
}

fn run(form: Form, program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [count] = take(&mut arguments)?;
    let keys = usize::try_from(integer(count)?).ok().and_then(|count| arguments.split_off(count));
    let Some((first, keys)) = keys.and_then(|keys| Some((keys.clone().next()?, keys))) else {
        return Err(Halt::failed("ERR the number of keys must be between 1 and the number of arguments"));
    };
    match form {
        Form::OneKey(compile) => compile(program.on(first), arguments),
        Form::AllKeys(compile) => compile(program, keys, arguments),
    }
}

/// Converts a script to lower case, and its quotes to double quotes. Outside strings, also removes white space, semicolons and line comments.
fn normalised(mut text: &[u8]) -> Vec<u8> {
    let (mut normal, mut quote) = (Vec::with_capacity(text.len()), None);
    while let [byte, rest @ ..] = text {
        text = rest;
        match (quote, *byte) {
            (None, b'"' | b'\'') => {
                quote = Some(*byte);
                normal.push(b'"');
            }
            (Some(open), close) if open == close => {
                quote = None;
                normal.push(b'"');
            }
            // Code can follow a block comment on the same line, so block comments are kept. Such a script matches no known hash.
            (None, b'-') if rest.starts_with(b"-") && !rest.starts_with(b"-[") => {
                text = &rest[rest.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(rest.len())..];
            }
            (None, b';' | b' ' | b'\t' | b'\r' | b'\n') => {}
            _ => normal.push(byte.to_ascii_lowercase()),
        }
    }
    normal
}

fn sha(text: &[u8]) -> Sha {
    let mut sha = [0; 40];
    hex::encode_to_slice(digest(&SHA1, text), &mut sha).expect("SHA-1 has 20 bytes");
    sha
}
