//! The XML documents with which S3 replies.

use serde::Deserialize;
use ureq::http::response::Parts;

/// The variants are named after the root elements.
#[derive(Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all_fields = "PascalCase")]
pub(crate) enum Reply {
    ListBucketResult {
        #[serde(default)]
        contents: Vec<Item>,
        is_truncated: bool,
        next_continuation_token: Option<String>,
    },
    InitiateMultipartUploadResult {
        upload_id: String,
    },
    CompleteMultipartUploadResult {},
    Error {
        code: String,
        #[serde(default)]
        message: String,
    },
}

#[derive(Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Item {
    pub(crate) key: String,
    pub(crate) size: u64,
}

/// A reply whose status is not that of a success.
pub(crate) struct Refusal {
    pub(crate) status: u16,
    /// The code and the message are empty if the body is no error of S3.
    pub(crate) code: String,
    pub(crate) message: String,
    /// The region of the bucket, if the store names it.
    pub(crate) region: Option<String>,
}

impl Refusal {
    pub(crate) fn new(head: &Parts, body: &str) -> Refusal {
        let (code, message) = match Reply::parse(body) {
            Some(Reply::Error { code, message }) => (code, message),
            _ => Default::default(),
        };
        let region = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        Refusal { status: head.status.as_u16(), code, message, region: region.map(str::to_owned) }
    }

    /// Whether the store may accept the request with newer credentials.
    pub(crate) fn may_be_about_key(&self) -> bool {
        matches!(self.status, 400 | 401 | 403)
    }

    /// Whether the store may accept the request without the checksum that it had.
    pub(crate) fn may_be_about_checksum(&self) -> bool {
        let is_mismatch = self.code == "BadDigest" || self.code.ends_with("Mismatch");
        self.status == 501 || self.status == 400 && !is_mismatch && self.mentions("checksum")
    }

    /// Whether the store may accept a request that had no checksum if it has one.
    pub(crate) fn demands_checksum(&self) -> bool {
        self.status == 400 && (self.mentions("checksum") || self.mentions("content-md5"))
    }

    fn mentions(&self, word: &str) -> bool {
        [&self.code, &self.message].iter().any(|text| text.to_lowercase().contains(word))
    }
}

impl Reply {
    pub(crate) fn parse(xml: &str) -> Option<Reply> {
        // S3 sends spaces while it completes an upload.
        quick_xml::de::from_str(xml.trim_start()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_unescaped_and_counts_only_if_it_ends() {
        let xml = r#"<?xml version="1.0"?> <ListBucketResult xmlns="x"><KeyCount>1</KeyCount>
            <IsTruncated>false</IsTruncated><Contents><Key>a &amp;lt;&#x2B;b</Key><Size>3</Size></Contents>"#;
        assert_eq!(Reply::parse(xml), None);
        let contents = vec![Item { key: "a &lt;+b".to_owned(), size: 3 }];
        let expected = Reply::ListBucketResult { contents, is_truncated: false, next_continuation_token: None };
        assert_eq!(Reply::parse(&format!("{xml}</ListBucketResult>")), Some(expected));
    }
}
