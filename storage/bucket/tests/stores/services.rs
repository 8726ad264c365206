//! Tests `s3://`, `gs://` and `az://`.

use std::collections::BTreeMap;

use millrace_bucket::{Credentials, Encryption};
use tempfile::NamedTempFile;

use super::*;
use crate::mock::Mock;

/// URLs with dummy credentials.
const S3: (&str, &str) = (
    "s3://b/p",
    "AWS_ACCESS_KEY_ID=first\nAWS_SECRET_ACCESS_KEY=SESAME\nAWS_SESSION_TOKEN=SESAME",
);
const GCS: (&str, &str) = (
    "gs://b/p",
    r#"{"private_key":"SESAME","private_key_id":"","client_email":"","disable_oauth":true}"#,
);
const AZURE: (&str, &str) = ("az://account/b/p", "AZURE_STORAGE_SAS_TOKEN=sig=SESAME");

fn options(endpoint: &str, (url, credentials): (&str, &str)) -> (NamedTempFile, StoreOptions) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, credentials).unwrap();
    let options = StoreOptions {
        url: url.to_owned(),
        endpoint: Some(endpoint.to_owned()),
        credentials: Credentials::File(file.path().to_owned()),
        ..StoreOptions::default()
    };
    (file, options)
}

#[test]
fn each_provider_sends_conditions_and_ranges() {
    for provider in [S3, GCS, AZURE] {
        let (endpoint, mock) = Mock::default().start();
        let (_file, options) = options(&endpoint, provider);
        assert_contract(&open(options).1);
        assert_eq!(mock.lock().unwrap().objects["/b/p/a/b"].1, "two");
    }
}

#[test]
fn a_store_that_ignores_a_condition_is_rejected() {
    for (ignored_header, reason) in [("if-none-match", "twice"), ("if-match", "outdated")] {
        let (endpoint, mock) = Mock {
            ignored_header,
            ..Mock::default()
        }
        .start();
        let (_file, options) = options(&endpoint, S3);
        let (_threads, store) = open(options);
        let deleted = store.delete(vec!["a".to_owned()]);
        assert!(
            put(&store, "a", "", Condition::None)
                .unwrap_err()
                .to_string()
                .contains(reason)
        );
        assert!(block_on(deleted).unwrap_err().to_string().contains(reason));
        assert!(store.status().rejection.unwrap().contains(reason));
        assert!(
            mock.lock()
                .unwrap()
                .objects
                .keys()
                .all(|it| it.starts_with("/b/p/probe/"))
        );
    }
}

#[test]
fn errors_name_the_cause_and_no_secret() {
    let unavailable = |reason: &str| BucketError::Unavailable(reason.to_owned());
    let denied = |reason: &str| BucketError::Denied(reason.to_owned());
    for (provider, status, code, expected) in [
        (
            S3,
            403,
            "SignatureDoesNotMatch",
            denied("HTTP 403 SignatureDoesNotMatch"),
        ),
        (
            S3,
            404,
            "NoSuchBucket",
            unavailable("the bucket does not exist"),
        ),
        (S3, 503, "SlowDown", BucketError::Throttled),
        (
            AZURE,
            409,
            "BlobImmutableDueToPolicy",
            denied("HTTP 409 BlobImmutableDueToPolicy"),
        ),
        (GCS, 401, "", denied("HTTP 401")),
        (
            AZURE,
            500,
            "InternalError",
            unavailable("HTTP 500 InternalError"),
        ),
    ] {
        let (endpoint, _) = Mock {
            failure: Some(("", status, code)),
            ..Mock::default()
        }
        .start();
        let (_file, options) = options(&endpoint, provider);
        let (_threads, store) = open(options);
        assert_eq!(get(&store, "a").unwrap_err(), expected);
        assert_eq!(store.status().last_error, Some(expected.to_string()));
    }
}

#[test]
fn rejected_credentials_are_reloaded() {
    let (endpoint, _) = Mock {
        failure: Some(("=first/", 400, "ExpiredToken")),
        ..Mock::default()
    }
    .start();
    let (file, options) = options(&endpoint, S3);
    let (_threads, store) = open(options);
    assert!(matches!(get(&store, "a"), Err(BucketError::Denied(_))));
    let profile = "\u{feff}[default]\r\naws_access_key_id = \"second\"\r\nexport AWS_SECRET_ACCESS_KEY=SESAME \r\n";
    std::fs::write(&file, profile).unwrap();
    wait_until(|| put(&store, "a", "", Condition::None).is_ok());
}

#[test]
fn each_provider_sends_the_checksum_of_an_upload() {
    const MD5: &str = "content-md5: kAFQmDzST7DWlj99KOF/cg==";
    let shared_key = (AZURE.0, "AZURE_STORAGE_ACCOUNT_KEY=ZHVtbXk=");
    for (provider, header) in [
        (S3, "x-amz-content-sha256: ba7816bf8f01cfea"),
        ((S3.0, ""), MD5),
        (GCS, MD5),
        (AZURE, MD5),
        (shared_key, MD5),
    ] {
        let failure = Some((header, 400, "BadDigest"));
        let (endpoint, _) = Mock {
            failure,
            ..Mock::default()
        }
        .start();
        let (_file, mut options) = options(&endpoint, provider);
        if provider.1.is_empty() {
            options.credentials = Credentials::Anonymous;
        }
        let (_threads, store) = open(options);
        let error = put(&store, "a", "abc", Condition::None).unwrap_err();
        assert!(error.to_string().contains("BadDigest"), "{error}");
    }
}

#[test]
fn an_archived_object_is_not_an_outage() {
    for (provider, status, code) in [
        (S3, 403, "InvalidObjectState"),
        (AZURE, 409, "BlobArchived"),
    ] {
        let (endpoint, _) = Mock {
            failure: Some(("/old", status, code)),
            ..Mock::default()
        }
        .start();
        let (_file, options) = options(&endpoint, provider);
        let (_threads, store) = open(options);
        assert_eq!(
            get(&store, "old").unwrap_err(),
            BucketError::Archived(format!("HTTP {status} {code}"))
        );
        assert!(
            store
                .status()
                .last_error
                .is_none_or(|it| !it.contains(code))
        );
    }
}

#[test]
fn objects_are_deleted_without_bulk_deletes() {
    for failure in [None, Some(("?delete", 405, "MethodNotAllowed"))] {
        let (endpoint, mock) = Mock {
            failure,
            ..Mock::default()
        }
        .start();
        let (_file, options) = options(&endpoint, S3);
        let (_threads, store) = open(options);
        put(&store, "a", "", Condition::None).unwrap();
        block_on(store.delete(vec!["a".to_owned()])).unwrap();
        assert!(!mock.lock().unwrap().objects.contains_key("/b/p/a"));
    }
}

#[test]
fn a_virtual_hosted_address_has_the_bucket_in_its_host() {
    let (endpoint, mock) = Mock::default().start();
    // The bucket's name completes the loopback address.
    let (_file, options) = options(
        &endpoint.replace("//127.", "//{bucket}."),
        ("s3://127/p", S3.1),
    );
    put(&open(options).1, "a", "one", Condition::None).unwrap();
    assert_eq!(mock.lock().unwrap().objects["/p/a"].1, "one");
}

#[test]
fn uploads_request_the_configured_encryption() {
    for header in [
        "x-amz-server-side-encryption: aws:kms",
        "aws-kms-key-id: dummy",
    ] {
        let (endpoint, _) = Mock {
            failure: Some((header, 403, "HasHeader")),
            ..Mock::default()
        }
        .start();
        let (_file, mut options) = options(&endpoint, S3);
        options.encryption = Some(Encryption {
            algorithm: "aws:kms",
            key: Some("dummy".to_owned()),
        });
        let error = put(&open(options).1, "a", "", Condition::None).unwrap_err();
        assert!(error.to_string().contains("HasHeader"), "{error}");
    }
}

#[test]
fn gcs_gets_one_write_of_a_key_per_second() {
    let (endpoint, _) = Mock {
        last_writes: Some(BTreeMap::new()),
        ..Mock::default()
    }
    .start();
    let (_file, options) = options(&endpoint, GCS);
    let (_threads, store) = open(options);
    for text in ["one", "two"] {
        put(&store, "a", text, Condition::None).unwrap();
    }
    assert_eq!(store.status().throttled, 0);
}
