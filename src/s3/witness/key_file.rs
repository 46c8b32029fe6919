//! The file that the setting `witness-credentials` names. It has the format of AWS's `credentials`, or that of a file
//! of environment variables. No message quotes its contents.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use reqsign_aws_v4::Credential;

use crate::Error;
use crate::error::Kind;
use crate::files::{TOP, sections};

const BYTES_MAX: u64 = 64 << 10;

pub(super) fn read(path: &Path) -> Result<Credential, Error> {
    let failed = |brief: &str, why: &str| {
        Error::new(Kind::Usage, brief, &format!("the file {} of `witness-credentials` {why}", path.display()))
    };
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes)).map_err(|error| {
        failed("unreadable credentials file", &format!("cannot be read: {error}; let the node's user read it"))
    })?;
    let key = match bytes.len() as u64 {
        ..=BYTES_MAX => parse(&bytes),
        _ => Err("is too large".to_owned()),
    };
    key.map_err(|why| failed("invalid credentials file", &why))
}

pub(super) fn parse(bytes: &[u8]) -> Result<Credential, String> {
    let sections = sections(bytes).map_err(|why| format!("has a fault: {why}"))?;
    let get = |name: &str| {
        let value = ["default", TOP].into_iter().find_map(|section| sections.get(section)?.get(name))?;
        Some(unquoted(value).to_owned()).filter(|value| !value.is_empty())
    };
    let lacks =
        |what| format!("has no {what}; write the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... into it");
    let access_key_id =
        get("aws_access_key_id").ok_or_else(|| lacks("AWS_ACCESS_KEY_ID, at its top or under [default]"))?;
    let secret_access_key = get("aws_secret_access_key").ok_or_else(|| lacks("AWS_SECRET_ACCESS_KEY"))?;
    let session_token = get("aws_session_token");
    let fits_header = |value: &String| value.bytes().all(|byte| byte.is_ascii_graphic());
    if !session_token.iter().chain([&access_key_id]).all(fits_header) {
        return Err("has a space or an invalid character in the key's id or token".to_owned());
    }
    if secret_access_key.contains('\n') {
        return Err("has an indented line after the secret".to_owned());
    }
    Ok(Credential { access_key_id, secret_access_key, session_token, expires_in: None })
}

/// Returns a value without its quotes, and without a comment after it.
fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let within = |quote: char| Some(value.strip_prefix(quote)?.split_once(quote)?.0);
    within('"').or_else(|| within('\'')).unwrap_or_else(|| value.split(" #").next().unwrap_or(value).trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_give_the_key() {
        for text in [
            "[default]\naws_access_key_id = id\naws_secret_access_key = s/+=#\n",
            "[other]\naws_access_key_id = a\n[default]\n aws_access_key_id=id\n aws_secret_access_key=s/+=#\n[b]\naws_session_token=t",
            "[default] # see [1]\naws_access_key_id=id\naws_secret_access_key=s/+=#\ns3 =\n  a = b\nc = d\n  --e=f",
            "AWS_ACCESS_KEY_ID=old\nAWS_ACCESS_KEY_ID=id # ours\nAWS_SECRET_ACCESS_KEY=s/+=#\n# AWS_SESSION_TOKEN=t",
            "\u{feff}export AWS_ACCESS_KEY_ID=\"id\"\r\nexport\tAWS_SECRET_ACCESS_KEY='s/+=#' # ours\r\nAWS_SESSION_TOKEN=\r\n",
        ] {
            let key = parse(text.as_bytes()).expect(text);
            assert_eq!((&*key.access_key_id, &*key.secret_access_key, key.session_token), ("id", "s/+=#", None));
        }
        let temporary = parse(b"AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s\nAWS_SESSION_TOKEN=t==").expect("a key");
        assert_eq!(temporary.session_token.as_deref(), Some("t=="));
    }

    #[test]
    fn a_file_without_a_whole_key_is_named_but_not_quoted() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (text, why) in [
            ("hunter2", "no AWS_ACCESS_KEY_ID"),
            ("[other]\naws_access_key_id = id\naws_secret_access_key = hunter2", "under [default]"),
            ("AWS_ACCESS_KEY_ID=hunter2\nAWS_SECRET_ACCESS_KEY=''", "no AWS_SECRET_ACCESS_KEY"),
            ("AWS_ACCESS_KEY_ID=id hunter2\nAWS_SECRET_ACCESS_KEY=s", "a space"),
            ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s\n hunter2", "an indented line"),
            ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hunter2\0", "line 2: the text has a NUL"),
            ("[hunter2", "line 1"),
            ("export AWS_ACCESS_KEY_ID=hunter2\nAWS_ACCESS_KEY_ID=new", "aws_access_key_id has two values"),
            ("AWS_ACCESS_KEY_ID=id\n  AWS_SECRET_ACCESS_KEY=hunter2", "a setting is indented"),
            ("our key\n  AWS_ACCESS_KEY_ID=id\n  AWS_SECRET_ACCESS_KEY=hunter2", "a setting is indented"),
            (&"hunter2\n".repeat(10_000), "too large"),
        ] {
            std::fs::write(&file, text).expect("written");
            let error = read(file.path()).expect_err(why).to_string();
            assert!(error.contains(why) && error.contains(&*file.path().to_string_lossy()), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
