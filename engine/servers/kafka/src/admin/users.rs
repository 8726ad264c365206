//! DescribeUserScramCredentials and AlterUserScramCredentials: user administration, as used by
//! `kafka-configs.sh`.

use std::rc::Rc;

use millrace_kafka::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult, ScramCredentialInfo,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::users::{self, CredentialParameters};
use millrace_replication::Rejection;
use millrace_security::credentials::validate;
use millrace_shard::shard::Shard;

use super::{code_and_message, duplicates};
use crate::context::RequestContext;
use crate::distinct::distinct;

/// Handles DescribeUserScramCredentials. Returns only mechanisms and iteration counts, nothing that
/// would help to recover a password.
pub(crate) async fn describe_users(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let caller = context.caller();
    let requested = request.users.unwrap_or_default();
    let requested: Vec<String> = requested.into_iter().map(|user| user.name).collect();
    let duplicates = duplicates(requested.iter().cloned());
    let names = match requested.is_empty() {
        true => users::names(shard, &caller),
        false => Ok(distinct(requested, String::clone).collect()),
    };
    let names = match names {
        Ok(names) => names,
        Err(rejection) => {
            return DescribeUserScramCredentialsResponse {
                error_code: rejection.code as i16,
                error_message: Some(rejection.message),
                ..DescribeUserScramCredentialsResponse::default()
            };
        }
    };
    let results = names.into_iter().map(|user| {
        // The request was already authorized as a whole.
        let credentials = users::credential_parameters(shard, &caller, &user).unwrap_or_default();
        let (code, reason) = match (duplicates.contains(&user), credentials.is_empty()) {
            (true, _) => (
                ErrorCode::DuplicateResource,
                Some("the user is in the request twice"),
            ),
            (false, true) => (ErrorCode::ResourceNotFound, Some("there is no such user")),
            (false, false) => (ErrorCode::None, None),
        };
        let credentials = credentials.into_iter().filter(|_| code == ErrorCode::None);
        DescribeUserScramCredentialsResult {
            user,
            error_code: code as i16,
            error_message: reason.map(str::to_owned),
            credential_infos: credentials.map(credential_to_wire).collect(),
        }
    });
    DescribeUserScramCredentialsResponse {
        error_message: None,
        results: results.collect(),
        ..DescribeUserScramCredentialsResponse::default()
    }
}

fn credential_to_wire(credential: CredentialParameters) -> ScramCredentialInfo {
    ScramCredentialInfo {
        mechanism: credential.mechanism.number(),
        iterations: i32::try_from(credential.iterations).unwrap_or(i32::MAX),
    }
}

/// Handles AlterUserScramCredentials. Returns one result per user.
pub(crate) async fn alter_users(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut results = Vec::new();
    for (user, changes) in validate(&request) {
        let result = match changes {
            Ok(changes) => users::alter(shard, &context.caller(), &user, changes).await,
            Err(rejection) => Err(rejection),
        };
        let (error_code, error_message) = code_and_message(result);
        results.push(AlterUserScramCredentialsResult {
            user,
            error_code,
            error_message,
        });
    }
    AlterUserScramCredentialsResponse {
        results,
        ..AlterUserScramCredentialsResponse::default()
    }
}

/// Builds the response to an unauthorized AlterUserScramCredentials request.
pub(crate) fn deny_alter_users(
    request: &AlterUserScramCredentialsRequest,
    rejection: &Rejection,
) -> AlterUserScramCredentialsResponse {
    let upserted = request.upsertions.iter().map(|user| &user.name);
    let deleted = request.deletions.iter().map(|user| &user.name);
    let users = distinct(upserted.chain(deleted), |name| *name);
    let result = |user: &String| AlterUserScramCredentialsResult {
        user: user.clone(),
        error_code: rejection.code as i16,
        error_message: Some(rejection.message.clone()),
    };
    AlterUserScramCredentialsResponse {
        results: users.map(result).collect(),
        ..Default::default()
    }
}
