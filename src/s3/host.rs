//! The host's services for the library of AWS's logins: variables, programs and hashes. Its interface is
//! asynchronous, but each call here blocks, so there is no runtime.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{CommandExecute, CommandOutput, Context, Error, Result, Sleep, StaticEnv};
use ring::{digest, hmac};

use crate::files::Files;

const PROGRAM_TIME_MAX: Duration = Duration::from_secs(60);
const PROGRAM_POLL: Duration = Duration::from_millis(10);

/// The variables that name a profile. The first has precedence, as in AWS's command line 2. Python's botocore has the
/// opposite order, in which a shell's default overrides the profile that is given to one command.
pub(crate) const PROFILE_VARIABLES: [&str; 2] = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];
pub(crate) const FILE_VARIABLES: [&str; 2] = ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];

#[derive(Debug)]
struct Host;

/// A context without a network.
pub(crate) fn context() -> Context {
    context_in(variable("HOME").map(PathBuf::from), variables().collect())
}

/// Like [`context`], but without a profile or its files.
pub(crate) fn context_without_files() -> Context {
    let names_file = |name: &str| PROFILE_VARIABLES.contains(&name) || FILE_VARIABLES.contains(&name);
    context_in(None, variables().filter(|(name, _)| !names_file(name)).collect())
}

fn variables() -> impl Iterator<Item = (String, String)> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(|name| variable(&name).map(|value| (name, value)))
}

fn context_in(home_dir: Option<PathBuf>, mut envs: HashMap<String, String>) -> Context {
    // The library knows only the first variable.
    let [known, fallback] = PROFILE_VARIABLES;
    if let Some(profile) = envs.get(fallback).cloned() {
        envs.entry(known.to_owned()).or_insert(profile);
    }
    let context = Context::new().with_env(StaticEnv { home_dir, envs });
    let files = Files::of(&context);
    context.with_file_read(files).with_command_execute(Host).with_sleep(Host).with_crypto(Host)
}

/// Returns the variable in which the user has named the profile, and the profile's name.
pub(crate) fn named_profile(context: &Context) -> Option<(&'static str, String)> {
    let [known, fallback] = PROFILE_VARIABLES;
    let name = context.env_var(known)?;
    let is_from_fallback = context.env_var(fallback).as_ref() == Some(&name);
    Some((if is_from_fallback { fallback } else { known }, name))
}

/// An empty variable counts as unset, and one from a Kubernetes secret often ends with a line break.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

impl CommandExecute for Host {
    async fn command_execute(&self, program: &str, arguments: &[&str]) -> Result<CommandOutput> {
        run(program, arguments, PROGRAM_TIME_MAX).map_err(|error| {
            Error::config_invalid(format!("cannot run {program}: {error}"))
                .set_retryable(error.kind() == ErrorKind::TimedOut)
        })
    }
}

fn run(program: &str, arguments: &[&str], time_max: Duration) -> io::Result<CommandOutput> {
    let deadline = Instant::now() + time_max;
    let mut command = Command::new(program);
    unblock_signals(&mut command);
    let mut child = command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let pipe = child.stdout.take().expect("the output is piped");
    // The program's own children may hold the pipe open, so the deadline also applies to the reader.
    let reader = std::thread::spawn(move || io::read_to_string(pipe));
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait()?.filter(|_| reader.is_finished()) {
            let stdout = reader.join().expect("reading does not panic")?.into_bytes();
            return Ok(CommandOutput { status: status.code().unwrap_or(-1), stdout, stderr: Vec::new() });
        }
        std::thread::sleep(PROGRAM_POLL);
    }
    child.kill()?;
    child.wait()?;
    Err(io::Error::new(ErrorKind::TimedOut, format!("it has not finished within {} s", time_max.as_secs())))
}

/// Lets Ctrl-C and a service manager stop the program. It would otherwise inherit the signals that raftkv has blocked.
#[allow(unsafe_code, reason = "the standard library cannot set a child's signal mask")]
fn unblock_signals(command: &mut Command) {
    let unblock = || {
        let mut none = MaybeUninit::<libc::sigset_t>::uninit();
        // SAFETY: `sigemptyset` initialises the set, and both calls may be made between fork and exec.
        unsafe {
            libc::sigemptyset(none.as_mut_ptr());
            libc::sigprocmask(libc::SIG_SETMASK, none.as_ptr(), std::ptr::null_mut());
        }
        Ok(())
    };
    // SAFETY: the closure allocates nothing and takes no lock.
    unsafe { command.pre_exec(unblock) };
}

impl Sleep for Host {
    async fn sleep(&self, duration: Duration) -> Result<()> {
        std::thread::sleep(duration);
        Ok(())
    }
}

impl CryptoProvider for Host {
    /// This only names the files of a single sign-on.
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        Ok(array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input)))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        Ok(array(digest::digest(&digest::SHA256, input)))
    }

    fn hmac_sha1(&self, _: &[u8], _: &[u8]) -> Result<[u8; 20]> {
        Err(Error::unexpected("AWS signs nothing with SHA-1"))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        Ok(array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input)))
    }
}

fn array<const N: usize>(hash: impl AsRef<[u8]>) -> [u8; N] {
    hash.as_ref().try_into().expect("a hash has the size of its algorithm")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A home directory with these files, and a context that has only these variables and no network.
    pub(crate) fn home(config: &str, credentials: &str, variables: &[(&str, &str)]) -> (tempfile::TempDir, Context) {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join(".aws")).expect("created");
        std::fs::write(dir.path().join(".aws/config"), config).expect("written");
        std::fs::write(dir.path().join(".aws/credentials"), credentials).expect("written");
        let envs = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let context = context_in(Some(dir.path().to_owned()), envs);
        (dir, context)
    }

    #[test]
    fn a_program_is_ended_at_its_deadline() {
        assert_eq!(run("echo", &["key"], PROGRAM_TIME_MAX).expect("it ends").stdout, b"key\n");
        let error = run("tail", &["-f", "/dev/null"], Duration::ZERO).expect_err("it hangs");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
