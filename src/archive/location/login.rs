//! Finds credentials as AWS's own tools do, and signs requests with them (C-198).

use std::sync::{Mutex, MutexGuard, PoisonError};

use pollster::block_on;
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, RequestSigner, SSOCredentialProvider,
    SharedConfig,
};
use reqsign_core::{Context, ProvideCredentialDyn, SignRequest as _, SigningCredential as _};
use ureq::http::request::Parts;

use super::host::context;
use super::http::Http;
use super::retry::Failure;

const MISSING: &str = "there are no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                       AWS_PROFILE, or add --instance-role";

/// Whether a metadata service may be asked for the role of the machine or its container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InstanceRole {
    #[default]
    Ignored,
    Used,
}

pub(super) struct Login {
    context: Context,
    sources: Sources,
    signer: RequestSigner,
    current: Mutex<Option<Credential>>,
}

type Source = dyn ProvideCredentialDyn<Credential = Credential>;

/// The library's chain goes on to another identity after a failure, so each source is asked by itself.
struct Sources {
    /// This is only for a profile with `role_arn`, whose failures the chain does report.
    assumed_role: DefaultCredentialProvider,
    single_sign_on: SSOCredentialProvider,
    of_machine: Vec<Box<Source>>,
}

impl Sources {
    fn new(context: &Context, role: InstanceRole) -> Sources {
        let mut of_machine: Vec<Box<Source>> = Vec::new();
        let mut chain = DefaultCredentialProvider::builder().no_ecs().no_imds();
        // Pod Identity names its agent in full. Without that, this source would call a built-in metadata address.
        if role == InstanceRole::Used || context.env_var("AWS_CONTAINER_CREDENTIALS_FULL_URI").is_some() {
            chain = chain.ecs(ECSCredentialProvider::new());
            of_machine.push(Box::new(ECSCredentialProvider::new()));
        }
        if role == InstanceRole::Used {
            chain = chain.imds(IMDSv2CredentialProvider::new());
            of_machine.push(Box::new(IMDSv2CredentialProvider::new()));
        }
        Sources { assumed_role: chain.build(), single_sign_on: SSOCredentialProvider::new(), of_machine }
    }

    /// Returns the result of the first source that is configured.
    fn ask(&self, context: &Context) -> reqsign_core::Result<Option<Credential>> {
        let ask = |source: &Source| block_on(source.provide_credential_dyn(context)).transpose();
        if let Some(result) = ask(&EnvCredentialProvider::new()) {
            return result.map(Some);
        }
        let profile = block_on(SharedConfig::new().load(context))?;
        let get = |setting: &str| profile.get(setting).filter(|value| !value.is_empty()).map(str::to_owned);
        if let Some((access_key_id, secret_access_key)) = get("aws_access_key_id").zip(get("aws_secret_access_key")) {
            let session_token = get("aws_session_token");
            return Ok(Some(Credential { access_key_id, secret_access_key, session_token, expires_in: None }));
        }
        get("role_arn")
            .and_then(|_| ask(&self.assumed_role))
            .or_else(|| ask(&self.single_sign_on))
            .or_else(|| ask(&AssumeRoleWithWebIdentityCredentialProvider::new()))
            .or_else(|| ask(&ProcessCredentialProvider::new().with_command(get("credential_process")?)))
            .or_else(|| self.of_machine.iter().find_map(|source| ask(source.as_ref())))
            .transpose()
    }
}

impl Login {
    pub(super) fn new(http: Http, region: &str, role: InstanceRole) -> Login {
        let context = context().with_http_send(http);
        let sources = Sources::new(&context, role);
        Login { context, sources, signer: RequestSigner::new("s3", region), current: Mutex::default() }
    }

    pub(super) fn sign(&self, request: &mut Parts) -> Result<(), Failure> {
        let credential = self.credential()?;
        block_on(self.signer.sign_request(&self.context, request, Some(&credential), None)).map_err(failure)
    }

    /// Makes the next request look for credentials again. Those in a file get replaced, and name no expiry.
    pub(super) fn forget(&self) {
        *self.current() = None;
    }

    fn credential(&self) -> Result<Credential, Failure> {
        // The lock makes parallel requests share one login.
        let mut current = self.current();
        if !current.is_valid() {
            *current = self.sources.ask(&self.context).map_err(failure)?;
        }
        current.clone().ok_or(Failure::Usage(MISSING))
    }

    fn current(&self) -> MutexGuard<'_, Option<Credential>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn failure(error: reqsign_core::Error) -> Failure {
    let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}")).unwrap_or_default();
    let why = format!("cannot log in: {error}{cause}");
    if error.is_retryable() {
        Failure::Temporary(why)
    } else {
        Failure::Permanent(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::host::tests::home;

    fn key(config: &str, credentials: &str, variables: &[(&str, &str)]) -> Result<String, String> {
        let (_dir, context) = home(config, credentials, variables);
        let found = Sources::new(&context, InstanceRole::Ignored).ask(&context).map_err(|error| error.to_string())?;
        Ok(found.expect("a login is configured").access_key_id)
    }

    #[test]
    fn the_keys_of_a_profile_work_when_indented_or_beside_a_role_c198() {
        let keys = "[default]\n  aws_access_key_id = own\n  aws_secret_access_key = s";
        for (config, credentials) in [(keys, ""), ("", keys), ("[default]\nrole_arn = role", keys)] {
            assert_eq!(key(config, credentials, &[]).as_deref(), Ok("own"));
        }
    }

    #[test]
    fn a_login_that_fails_is_reported_after_one_attempt_c198() {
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
