//! The settings for S3, from the variables and files that AWS's own tools read.

use pollster::block_on;
use reqsign_aws_v4::SharedConfig;
use reqsign_core::Context;

use crate::Error;
use crate::files::Files;
use crate::host::{FILE_VARIABLES, named_profile};

/// With a variable from each of these groups, no file is needed unless a profile is named.
const SUFFICIENT: [&[&str]; 4] =
    [&["AWS_ACCESS_KEY_ID"], &["AWS_SECRET_ACCESS_KEY"], &["AWS_REGION", "AWS_DEFAULT_REGION"], &ENDPOINT_VARIABLES];
const ENDPOINT_VARIABLES: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];

pub(crate) struct Profile {
    context: Context,
    settings: reqsign_aws_v4::Profile,
    /// The section that the setting `services` names.
    services: Option<reqsign_aws_v4::Profile>,
}

impl Profile {
    pub(crate) fn load(context: Context) -> Result<Profile, Error> {
        let variable = |name: &str| context.env_var(name);
        let is_needed = !SUFFICIENT.iter().all(|names| names.iter().any(|name| variable(name).is_some()));
        if is_needed {
            for path in FILE_VARIABLES.into_iter().filter_map(variable) {
                std::fs::read(&path).map_err(|error| Error::usage(format!("cannot read {path}: {error}")))?;
            }
            Files::of(&context).require_readable().map_err(Error::usage)?;
        }
        check_named_profile(&context).map_err(Error::usage)?;
        let load =
            |config: SharedConfig| block_on(config.load(&context)).map_err(|error| Error::usage(error.to_string()));
        let settings = load(SharedConfig::new())?;
        // The library returns a section by its whole name only from a file of credentials.
        let file = variable("AWS_CONFIG_FILE").unwrap_or("~/.aws/config".to_owned());
        let section = |name| SharedConfig::new().with_credentials_file(file).with_profile(format!("services {name}"));
        let services = settings.get("services").map(section).map(load).transpose()?;
        let has_endpoint = ENDPOINT_VARIABLES.into_iter().any(|name| variable(name).is_some());
        if let Some(name) = settings.get("services").filter(|_| !has_endpoint) {
            let name = format!("services {name}");
            let missing =
                |why| Error::usage(format!("the profile needs the section [{}], but {why}", name.escape_debug()));
            Files::of(&context).require_section(&name).map_err(missing)?;
        }
        Ok(Profile { context, settings, services })
    }

    /// The variable `AWS_SETTING`, or else the profile's setting.
    pub(crate) fn get(&self, setting: &str) -> Option<String> {
        let in_profile = || of_s3(&self.settings, setting).or_else(|| self.settings.get(setting).map(str::to_owned));
        self.context.env_var(&format!("AWS_{}", setting.to_uppercase())).or_else(in_profile)
    }

    pub(crate) fn region(&self) -> String {
        let in_variable = self.context.env_var("AWS_REGION").or_else(|| self.context.env_var("AWS_DEFAULT_REGION"));
        in_variable.or_else(|| self.get("region")).unwrap_or("us-east-1".to_owned())
    }

    pub(crate) fn bucket_url(&self, bucket: &str) -> String {
        let endpoint = self.endpoint();
        let is_in_host = match of_s3(&self.settings, "addressing_style").as_deref() {
            Some("virtual") => true,
            Some("path") => false,
            // The certificate's wildcard does not cover a name with dots.
            _ => endpoint.is_none() && !bucket.contains('.'),
        };
        bucket_url(&endpoint.unwrap_or_else(|| aws_endpoint(&self.region())), bucket, is_in_host)
    }

    pub(crate) fn wants_checksums(&self) -> bool {
        !self.get("request_checksum_calculation").is_some_and(|when| when.eq_ignore_ascii_case("when_required"))
    }

    pub(crate) fn endpoint(&self) -> Option<String> {
        let in_variable = ENDPOINT_VARIABLES.into_iter().find_map(|name| self.context.env_var(name));
        let for_s3 = || self.services.iter().chain([&self.settings]).find_map(|section| of_s3(section, "endpoint_url"));
        in_variable.or_else(for_s3).or_else(|| self.get("endpoint_url"))
    }
}

pub(crate) fn aws_endpoint(region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("https://s3.{region}.{domain}")
}

pub(crate) fn bucket_url(endpoint: &str, bucket: &str, is_in_host: bool) -> String {
    let endpoint = endpoint.trim_end_matches('/');
    match is_in_host {
        true => endpoint.replacen("://", &format!("://{bucket}."), 1),
        false => format!("{endpoint}/{bucket}"),
    }
}

/// Fails if a variable names a profile that does not exist, even if other variables have all settings.
pub(crate) fn check_named_profile(context: &Context) -> Result<(), String> {
    let Some((variable, name)) = named_profile(context) else { return Ok(()) };
    let missing =
        |why| format!("{variable} names the profile `{}`, but {why}; correct or unset it", name.escape_debug());
    Files::of(context).require_section(&name).map_err(missing)
}

/// Returns one of the settings that are indented below `s3 =` or `s3api =`.
fn of_s3(section: &reqsign_aws_v4::Profile, setting: &str) -> Option<String> {
    let groups = ["s3", "s3api"].into_iter().filter_map(|group| section.get(group));
    let mut pairs = groups.flat_map(str::lines).filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(setting)).map(|(_, value)| value.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::PROFILE_VARIABLES;
    use crate::host::tests::home;

    fn url(config: &str, credentials: &str, variables: &[(&str, &str)]) -> Option<String> {
        let (_dir, context) = home(config, credentials, variables);
        Profile::load(context).ok().map(|profile| profile.bucket_url("b"))
    }

    #[test]
    fn every_spelling_of_a_profile_gives_its_endpoint() {
        let chosen = [("AWS_PROFILE", "minio")];
        let expected = Some("http://localhost/b".to_owned());
        for start in [
            "[minio]\n",
            "[profile minio] # ours\r\n  ",
            "stray = 1\n[]\n[a[b]\nc = d\n [ minio ]\n\tno setting\n\tregion = a\n\t",
            "\u{feff}[minio]\r\nEndpoint_URL = replaced\r\n[minio]\r\n",
            "[minio]\n  s3 =\n    ",
            "[minio]\ns3api =\n  ",
        ] {
            let text = format!("{start}Endpoint_URL = http://localhost\n# endpoint_url = a\n[other]\nendpoint_url = b");
            assert_eq!(url(&text, "", &chosen), expected, "{text}");
            assert_eq!(url("", &text, &chosen), expected, "{text}");
        }
        let services = "[minio]\nservices = own\n[services own]\ns3 =\n  endpoint_url = http://localhost";
        assert_eq!(url(services, "", &chosen), expected);
    }

    #[test]
    fn a_named_profile_must_exist() {
        let config = "[profile minio]\nendpoint_url = own\n[profile empty]\n[profile \"a b\"]\n[services other]\na = b";
        for variable in PROFILE_VARIABLES {
            assert_eq!(url(config, "", &[(variable, "minio")]).as_deref(), Some("own/b"));
            for (name, exists) in
                [("empty", true), ("a b", true), ("keys", true), ("mino", false), ("other", false), ("default", false)]
            {
                let mut variables = Vec::from_iter(SUFFICIENT.map(|names| (names[0], "set")));
                variables.push((variable, name));
                assert_eq!(url(config, "[keys]\na = b", &variables).is_some(), exists, "{variable}={name}");
            }
        }
        let both = [("AWS_PROFILE", "minio"), ("AWS_DEFAULT_PROFILE", "empty")];
        assert_eq!(url(config, "", &both).as_deref(), Some("own/b"));
    }

    #[test]
    fn a_named_section_of_services_must_exist_unless_a_variable_has_the_endpoint() {
        let config = "[default]\nservices = onw\n[services own]\ns3 =\n  endpoint_url = own";
        assert_eq!(url(config, "", &[]), None);
        assert_eq!(url(config, "", &[("AWS_ENDPOINT_URL", "set")]).as_deref(), Some("set/b"));
    }

    #[test]
    fn a_file_in_its_usual_place_is_decoded_or_refused_but_never_empty() {
        let text = "[default]\r\nendpoint_url = own\r\n";
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        for name in [".aws/config", ".aws/credentials"] {
            let (dir, context) = home("", "", &[]);
            let path = dir.path().join(name);
            let load = || Profile::load(context.clone()).map(|profile| profile.bucket_url("b"));
            let assert_refused = |why: &str| {
                let error = load().expect_err(why).to_string();
                assert!(error.contains(&format!("{name}: {why}")), "{error}");
            };
            std::fs::write(&path, utf16(&format!("\u{feff}{text}"))).expect("written");
            assert_eq!(load().as_deref(), Ok("own/b"));
            for (bytes, why) in
                [(utf16(text), "line 1"), (b"\n# Zo\xeb".into(), "line 2"), (b"\n\n[default".into(), "line 3")]
            {
                std::fs::write(&path, bytes).expect("written");
                assert_refused(why);
            }
            std::fs::remove_file(&path).expect("removed");
            assert!(load().is_ok(), "it may be missing");
            std::fs::create_dir(&path).expect("created");
            assert_refused("Is a directory");
        }
    }

    #[test]
    fn an_unreadable_file_matters_unless_variables_supply_everything() {
        let mut variables = vec![("AWS_CONFIG_FILE", "/dev/null/missing")];
        for names in SUFFICIENT {
            assert_eq!(url("", "", &variables), None);
            variables.push((names[0], "set"));
        }
        assert_eq!(url("", "[broken\n  text", &variables).as_deref(), Some("set/b"));
    }
}
