//! The XML documents with which S3 replies.

use serde::Deserialize;

/// The variants are named after the root elements.
#[derive(Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all_fields = "PascalCase")]
pub(super) enum Reply {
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
pub(super) struct Item {
    pub(super) key: String,
    pub(super) size: u64,
}

impl Reply {
    pub(super) fn parse(xml: &str) -> Option<Reply> {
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
