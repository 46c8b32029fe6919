//! Finds credentials as AWS's own tools do, and signs requests with them (C-198).

use std::sync::{Mutex, MutexGuard, PoisonError};

use pollster::block_on;
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider, ECSCredentialProvider,
    IMDSv2CredentialProvider, ProcessCredentialProvider, RequestSigner,
};
use reqsign_core::{Context, ProvideCredentialDyn, SignRequest as _, SigningCredential as _};
use ureq::http::request::Parts;

use super::host::{context, variable};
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
    sources: Vec<Box<dyn ProvideCredentialDyn<Credential = Credential>>>,
    signer: RequestSigner,
    current: Mutex<Option<Credential>>,
}

impl Login {
    pub(super) fn new(http: Http, region: &str, role: InstanceRole) -> Login {
        // The chain hides why a source has failed. So if it finds nothing, these are asked again by themselves.
        let mut sources: Vec<Box<dyn ProvideCredentialDyn<Credential = Credential>>> = vec![
            Box::new(AssumeRoleWithWebIdentityCredentialProvider::new()),
            Box::new(ProcessCredentialProvider::new()),
        ];
        let mut chain = DefaultCredentialProvider::builder().no_ecs().no_imds();
        // Pod Identity names its agent in full. Without that, this source would call a built-in metadata address.
        if role == InstanceRole::Used || variable("AWS_CONTAINER_CREDENTIALS_FULL_URI").is_some() {
            chain = chain.ecs(ECSCredentialProvider::new());
            sources.push(Box::new(ECSCredentialProvider::new()));
        }
        if role == InstanceRole::Used {
            chain = chain.imds(IMDSv2CredentialProvider::new());
            sources.push(Box::new(IMDSv2CredentialProvider::new()));
        }
        sources.insert(0, Box::new(chain.build()));
        let signer = RequestSigner::new("s3", region);
        Login { context: context().with_http_send(http), sources, signer, current: Mutex::default() }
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
            let mut results = self.sources.iter().map(|source| block_on(source.provide_credential_dyn(&self.context)));
            *current = results.find_map(Result::transpose).transpose().map_err(failure)?;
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
