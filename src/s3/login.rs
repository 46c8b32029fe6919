//! Finds credentials as AWS's own tools do.
//!
//! Only the configured login is used, so that a mistyped variable cannot make an archiver act with the role of its
//! machine. The first login that is configured decides, and its failure is reported. The built-in metadata addresses of
//! EC2 and ECS are called only with `--instance-role`, even if a profile names them as its source. A file of profiles
//! that exists, or that a variable names, must be readable, unless variables give the keys, the region and the endpoint.
//!
//! A login that is named but incomplete is an error, at the place where botocore reaches it:
//!
//! - a profile that `AWS_PROFILE` or else `AWS_DEFAULT_PROFILE` names, and that neither file has;
//! - a missing `services` section of the profile, unless a variable gives the endpoint;
//! - a key without its secret, and also a secret without its key, which botocore ignores;
//! - the token file of a web identity without a role;
//! - a `login_session` without another login, because raftkv cannot use it.
//!
//! `tests/archive/logins.py` tests the logins against a stand-in.

use std::sync::{Mutex, MutexGuard, PoisonError};

use pollster::block_on;
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, Profile, SSOCredentialProvider,
    SharedConfig,
};
use reqsign_core::{Context, ProvideCredentialDyn, SigningCredential as _};

use crate::files::Files;
use crate::host::context;
use crate::http::Http;
use crate::profile::check_named_profile;
use crate::retry::Failure;

const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const KEY_SETTINGS: [&str; 2] = ["aws_access_key_id", "aws_secret_access_key"];

/// Whether a metadata service may be asked for the role of the machine or its container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InstanceRole {
    #[default]
    Ignored,
    Used,
}

pub(crate) struct Login {
    context: Context,
    sources: Sources,
    current: Mutex<Option<Credential>>,
}

type Source = dyn ProvideCredentialDyn<Credential = Credential>;
/// The result of one source, or `None` if that is not configured.
type Answer = Option<Result<Credential, Failure>>;

/// The library's chain goes on to another identity after a failure, so each source is asked by itself.
pub(crate) struct Sources {
    /// This is only for a profile with `role_arn`, whose failures the chain does report.
    assumed_role: DefaultCredentialProvider,
    single_sign_on: SSOCredentialProvider,
    of_machine: Vec<Box<Source>>,
}

impl Sources {
    fn new(context: &Context, role: InstanceRole) -> Sources {
        // Pod Identity names its agent in full. Without that, its source would call a built-in metadata address.
        let names_agent = context.env_var("AWS_CONTAINER_CREDENTIALS_FULL_URI").is_some();
        Sources::with(role, role == InstanceRole::Used || names_agent)
    }

    /// A node calls no metadata service without its own setting, not even one that a variable names.
    pub(crate) fn of_node(role: InstanceRole) -> Sources {
        Sources::with(role, role == InstanceRole::Used)
    }

    fn with(role: InstanceRole, asks_container: bool) -> Sources {
        let mut of_machine: Vec<Box<Source>> = Vec::new();
        let mut chain = DefaultCredentialProvider::builder().no_ecs().no_imds();
        if asks_container {
            chain = chain.ecs(ECSCredentialProvider::new());
            of_machine.push(Box::new(ECSCredentialProvider::new()));
        }
        if role == InstanceRole::Used {
            chain = chain.imds(IMDSv2CredentialProvider::new());
            of_machine.push(Box::new(IMDSv2CredentialProvider::new()));
        }
        Sources { assumed_role: chain.build(), single_sign_on: SSOCredentialProvider::new(), of_machine }
    }

    /// Returns the result of the first source that is configured, even in part.
    pub(crate) fn ask(&self, context: &Context) -> Result<Credential, Failure> {
        // The files may have changed since the bucket was opened.
        check_named_profile(context).map_err(Failure::Usage)?;
        let ask = |source: &Source| block_on(source.provide_credential_dyn(context)).map_err(Failure::from).transpose();
        let in_environment = || half_of_key("the environment", KEY_VARIABLES, |name| context.env_var(name));
        if let Some(result) = ask(&EnvCredentialProvider::new()).or_else(in_environment) {
            return result;
        }
        Files::of(context).require_readable().map_err(Failure::Usage)?;
        let load = |files: SharedConfig| block_on(files.load(context)).map_err(Failure::from);
        let profile = load(SharedConfig::new())?;
        let get = |setting: &str| profile.get(setting).filter(|value| !value.is_empty()).map(str::to_owned);
        if let [Some(access_key_id), Some(secret_access_key)] = KEY_SETTINGS.map(get) {
            let session_token = get("aws_session_token");
            return Ok(Credential { access_key_id, secret_access_key, session_token, expires_in: None });
        }
        let place = format!("the profile `{}`", profile.name().escape_debug());
        let half_in = |part: &Profile| half_of_key(&place, KEY_SETTINGS, |name| part.get(name).map(str::to_owned));
        let of_credentials_file = load(SharedConfig::new().with_config_file("/dev/null"))?;
        let web_identity = || {
            let token_file =
                context.env_var("AWS_WEB_IDENTITY_TOKEN_FILE").or_else(|| get("web_identity_token_file"))?;
            ask(&AssumeRoleWithWebIdentityCredentialProvider::new().with_web_identity_token_file(token_file)).or_else(
                || incomplete("a token file of a web identity is named, but no role; set AWS_ROLE_ARN".to_owned()),
            )
        };
        let console = |_| incomplete(format!("{place} has a login_session, which needs a credential_process here"));
        // From here on, the order is botocore's. Half a key does not matter if an earlier source has a login.
        get("role_arn")
            .and_then(|_| ask(&self.assumed_role))
            .or_else(|| ask(&self.single_sign_on))
            .or_else(web_identity)
            .or_else(|| half_in(&of_credentials_file))
            .or_else(|| ask(&ProcessCredentialProvider::new().with_command(get("credential_process")?)))
            .or_else(|| half_in(&profile))
            .or_else(|| get("login_session").and_then(console))
            .or_else(|| self.of_machine.iter().find_map(|source| ask(source.as_ref())))
            .unwrap_or(Err(Failure::NoLogin))
    }
}

/// Returns an error if `place`, which has no whole key, has either of the two `names` of one.
fn half_of_key(place: &str, names: [&str; 2], get: impl Fn(&str) -> Option<String>) -> Answer {
    names.into_iter().find_map(&get)?;
    let missing = names.into_iter().find(|name| get(name).is_none_or(|value| value.is_empty()))?;
    incomplete(format!("{place} has a part of a key, but no {missing}; set that, or remove the rest"))
}

fn incomplete(why: String) -> Answer {
    Some(Err(Failure::Usage(format!("the login for S3 is incomplete: {why}"))))
}

impl Login {
    pub(crate) fn new(http: Http, role: InstanceRole) -> Login {
        let context = context().with_http_send(http);
        let sources = Sources::new(&context, role);
        Login { context, sources, current: Mutex::default() }
    }

    /// Makes the next request look for credentials again. Those in a file get replaced, and name no expiry.
    pub(crate) fn forget(&self) {
        *self.current() = None;
    }

    pub(crate) fn credential(&self) -> Result<Credential, Failure> {
        // The lock makes parallel requests share one login.
        let mut current = self.current();
        if !current.is_valid() {
            *current = Some(self.sources.ask(&self.context)?);
        }
        Ok(current.clone().expect("it is valid, or was just found"))
    }

    fn current(&self) -> MutexGuard<'_, Option<Credential>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::tests::home;

    fn key(config: &str, credentials: &str, variables: &[(&str, &str)]) -> Result<String, String> {
        let (_dir, context) = home(config, credentials, variables);
        let found = Sources::new(&context, InstanceRole::Ignored).ask(&context);
        found.map(|key| key.access_key_id).map_err(|failure| failure.to_string())
    }

    const KEYS: &str = "[default]\naws_access_key_id = own\naws_secret_access_key = s";
    const WHOLE_KEY: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "variable"), ("AWS_SECRET_ACCESS_KEY", "s")];

    #[track_caller]
    fn assert_refused(found: Result<String, String>, why: &str) {
        assert!(found.as_ref().is_err_and(|error| error.contains(why)), "{found:?}");
    }

    #[test]
    fn no_other_login_stands_in_for_an_incomplete_one() {
        assert_refused(key("", KEYS, &WHOLE_KEY[..1]), "no AWS_SECRET_ACCESS_KEY");
        assert_refused(key("", KEYS, &WHOLE_KEY[1..]), "no AWS_ACCESS_KEY_ID");
        assert_refused(key("", KEYS, &[("AWS_PROFILE", "gone")]), "AWS_PROFILE names the profile `gone`");
        assert_refused(key("", "", &[("AWS_WEB_IDENTITY_TOKEN_FILE", "token")]), "set AWS_ROLE_ARN");
        for (settings, why) in [
            ("aws_access_key_id = own", "no aws_secret_access_key"),
            ("aws_access_key_id = own\naws_secret_access_key =", "no aws_secret_access_key"),
            ("aws_secret_access_key = s", "no aws_access_key_id"),
            ("aws_access_key_id =\naws_secret_access_key =", "no aws_access_key_id"),
            ("web_identity_token_file = token", "set AWS_ROLE_ARN"),
            ("login_session = user", "login_session"),
            ("role_arn = role\nregion = a", "requires source_profile"),
        ] {
            let profile = format!("[default]\n{settings}");
            assert_refused(key(&profile, "", &[]), why);
            assert_refused(key("", &profile, &[]), why);
            assert_eq!(key(&profile, "", &WHOLE_KEY).as_deref(), Ok("variable"), "it is not reached");
        }
    }

    #[test]
    fn no_other_login_stands_in_for_an_unreadable_file() {
        assert_refused(key(KEYS, "[\0d\0", &[]), ".aws/credentials: line 1: the text has a NUL");
        assert_eq!(key(KEYS, "[\0d\0", &WHOLE_KEY).as_deref(), Ok("variable"), "it is not reached");
    }

    #[test]
    fn a_program_comes_between_the_two_files_as_in_botocore() {
        let process = "[default]\ncredential_process = false";
        let half = "[default]\naws_access_key_id = own";
        assert_refused(key(process, half, &[]), "no aws_secret_access_key");
        assert_refused(key(half, process, &[]), "status 1");
    }

    #[test]
    fn either_variable_chooses_the_keys_of_a_profile() {
        let credentials = format!("{KEYS}\n[other]\naws_access_key_id = other\naws_secret_access_key = s");
        for variable in ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"] {
            assert_eq!(key("", &credentials, &[(variable, "other")]).as_deref(), Ok("other"));
            assert_refused(key("", &credentials, &[(variable, "gone")]), &format!("{variable} names the profile"));
        }
    }

    #[test]
    fn aws_profile_wins_over_aws_default_profile() {
        let credentials = format!("{KEYS}\n[other]\naws_access_key_id = other\naws_secret_access_key = s");
        let both = |named, default| key("", &credentials, &[("AWS_PROFILE", named), ("AWS_DEFAULT_PROFILE", default)]);
        assert_eq!(both("other", "default").as_deref(), Ok("other"));
        assert_eq!(both("other", "gone").as_deref(), Ok("other"));
        assert_refused(both("gone", "other"), "AWS_PROFILE names the profile `gone`");
    }

    #[test]
    fn the_keys_of_a_profile_work_when_indented_or_beside_a_role() {
        let keys = "[default]\n  aws_access_key_id = own\n  aws_secret_access_key = s";
        for (config, credentials) in [(keys, ""), ("", keys), ("[default]\nrole_arn = role", keys)] {
            assert_eq!(key(config, credentials, &[]).as_deref(), Ok("own"));
        }
    }

    #[test]
    fn a_login_that_fails_is_reported_after_one_attempt() {
        let runs = tempfile::NamedTempFile::new().expect("a file");
        let count = || std::fs::read(runs.path()).expect("it is there").len();
        let process = format!("[default]\ncredential_process = sh -c \"echo >>{} && false\"", runs.path().display());
        let irsa = [("AWS_ROLE_ARN", "role"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "/dev/null/missing")];
        assert!(key(&process, "", &irsa).expect_err("there is no token").contains("token file"));
        assert_eq!(count(), 0);
        assert!(key(&process, "", &[]).expect_err("the program fails").contains("status 1"));
        assert_eq!(count(), 1);
    }
}
