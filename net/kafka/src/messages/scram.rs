//! SCRAM credentials: DescribeUserScramCredentials and AlterUserScramCredentials.

use bytes::Bytes;

use crate::SecretBytes;
use crate::table::{empty, messages};

messages! {
    /// The DescribeUserScramCredentials request.
    DescribeUserScramCredentialsRequest {
        users: Option<Vec<ScramUserName>> = empty(),
    }

    /// Part of [`DescribeUserScramCredentialsRequest`].
    ScramUserName {
        name: String,
    }

    /// The DescribeUserScramCredentials response.
    DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String> = empty(),
        results: Vec<DescribeUserScramCredentialsResult>,
    }

    /// Part of [`DescribeUserScramCredentialsResponse`].
    DescribeUserScramCredentialsResult {
        user: String,
        error_code: i16,
        error_message: Option<String> = empty(),
        credential_infos: Vec<ScramCredentialInfo>,
    }

    /// Part of [`DescribeUserScramCredentialsResponse`].
    ScramCredentialInfo {
        mechanism: i8,
        iterations: i32,
    }

    /// The AlterUserScramCredentials request.
    AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }

    /// Part of [`AlterUserScramCredentialsRequest`].
    ScramCredentialDeletion {
        name: String,
        mechanism: i8,
    }

    /// Part of [`AlterUserScramCredentialsRequest`].
    ScramCredentialUpsertion {
        name: String,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: SecretBytes,
    }

    /// The AlterUserScramCredentials response.
    AlterUserScramCredentialsResponse {
        throttle_time_ms: i32,
        results: Vec<AlterUserScramCredentialsResult>,
    }

    /// Part of [`AlterUserScramCredentialsResponse`].
    AlterUserScramCredentialsResult {
        user: String,
        error_code: i16,
        error_message: Option<String> = empty(),
    }
}
