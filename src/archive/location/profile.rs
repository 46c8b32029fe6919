//! The settings for S3, from the variables and files that AWS's own tools read.

use pollster::block_on;
use reqsign_aws_v4::SharedConfig;

use super::host::{context, variable};
use crate::Error;

pub(super) struct Profile {
    settings: reqsign_aws_v4::Profile,
    /// The section that the setting `services` names.
    services: Option<reqsign_aws_v4::Profile>,
}

impl Profile {
    pub(super) fn load() -> Result<Profile, Error> {
        // The library takes a file that it cannot read for an empty one, and the requests would go elsewhere.
        for path in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].into_iter().filter_map(variable) {
            std::fs::File::open(&path).map_err(|error| Error::Usage(format!("cannot read {path}: {error}")))?;
        }
        let load =
            |config: SharedConfig| block_on(config.load(&context())).map_err(|error| Error::Usage(error.to_string()));
        let settings = load(SharedConfig::new())?;
        // The library returns a section by its whole name only from a file of credentials.
        let file = variable("AWS_CONFIG_FILE").unwrap_or("~/.aws/config".to_owned());
        let section = |name| SharedConfig::new().with_credentials_file(file).with_profile(format!("services {name}"));
        let services = settings.get("services").map(section).map(load).transpose()?;
        Ok(Profile { settings, services })
    }

    /// The variable `AWS_SETTING`, or else the profile's setting.
    pub(super) fn get(&self, setting: &str) -> Option<String> {
        variable(&format!("AWS_{}", setting.to_uppercase())).or_else(|| self.settings.get(setting).map(str::to_owned))
    }

    pub(super) fn region(&self) -> &str {
        self.settings.region().unwrap_or("us-east-1")
    }

    pub(super) fn bucket_url(&self, bucket: &str) -> String {
        let endpoint = self.endpoint();
        let is_in_host = match of_s3(&self.settings, "addressing_style").as_deref() {
            Some("virtual") => true,
            Some("path") => false,
            // The certificate's wildcard does not cover a name with dots.
            _ => endpoint.is_none() && !bucket.contains('.'),
        };
        let region = self.region();
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.{domain}"));
        let endpoint = endpoint.trim_end_matches('/');
        match is_in_host {
            true => endpoint.replacen("://", &format!("://{bucket}."), 1),
            false => format!("{endpoint}/{bucket}"),
        }
    }

    fn endpoint(&self) -> Option<String> {
        let in_variable = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
        let for_s3 = || self.services.iter().chain([&self.settings]).find_map(|section| of_s3(section, "endpoint_url"));
        in_variable.or_else(for_s3).or_else(|| self.get("endpoint_url"))
    }
}

/// Returns one of the settings that are indented below `s3 =`.
fn of_s3(section: &reqsign_aws_v4::Profile, setting: &str) -> Option<String> {
    let mut pairs = section.get("s3")?.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == setting).map(|(_, value)| value.trim().to_owned())
}
