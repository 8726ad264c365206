//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken.

use std::rc::Rc;

use millrace_kafka::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, DescribedDelegationToken, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, RenewDelegationTokenRequest, RenewDelegationTokenResponse,
    TokenPrincipal,
};
use millrace_model::{ErrorCode, Secret};
use millrace_operations::operations::delegation_tokens::{IssuedToken, TokenAdmin};
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use crate::context::RequestContext;

/// The only principal type that can own or renew a token.
const USER: &str = "User";

pub(crate) async fn create_token(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let created = run(shard, context, async |admin| {
        let owner = request.owner_principal_name.filter(|name| !name.is_empty());
        let owner = owner.map(|principal_name| TokenPrincipal {
            principal_type: request.owner_principal_type.unwrap_or_default(),
            principal_name,
        });
        let owner = owner.map(user_name).transpose()?;
        let renewers = request.renewers.into_iter().map(user_name).collect();
        admin.create(owner, renewers, request.max_lifetime_ms).await
    });
    match created.await {
        Ok(IssuedToken { token, hmac }) => CreateDelegationTokenResponse {
            principal_type: USER.to_owned(),
            principal_name: token.owner.clone(),
            token_requester_principal_type: USER.to_owned(),
            token_requester_principal_name: token.requester.clone(),
            issue_timestamp_ms: token.issued_ms,
            expiry_timestamp_ms: token.expiry_ms,
            max_timestamp_ms: token.max_ms,
            token_id: token.id.clone(),
            hmac: hmac.expose().to_vec().into(),
            ..Default::default()
        },
        Err(error_code) => CreateDelegationTokenResponse {
            error_code,
            ..Default::default()
        },
    }
}

pub(crate) async fn renew_token(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    let hmac = Secret::new(request.hmac.expose().to_vec());
    let expiry = run(shard, context, async |admin| {
        admin.renew(&hmac, request.renew_period_ms).await
    })
    .await;
    RenewDelegationTokenResponse {
        error_code: expiry.err().unwrap_or(0),
        expiry_timestamp_ms: expiry.unwrap_or(-1),
        throttle_time_ms: 0,
    }
}

pub(crate) async fn expire_token(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    let hmac = Secret::new(request.hmac.expose().to_vec());
    let expiry = run(shard, context, async |admin| {
        admin.expire(&hmac, request.expiry_time_period_ms).await
    })
    .await;
    ExpireDelegationTokenResponse {
        error_code: expiry.err().unwrap_or(0),
        expiry_timestamp_ms: expiry.unwrap_or(-1),
        throttle_time_ms: 0,
    }
}

pub(crate) async fn describe_tokens(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    let users = request
        .owners
        .map(|owners| owners.into_iter().flat_map(user_name).collect());
    match run(shard, context, async |admin| admin.list(users).await).await {
        Ok(tokens) => DescribeDelegationTokenResponse {
            tokens: tokens.into_iter().map(token_to_wire).collect(),
            ..Default::default()
        },
        Err(error_code) => DescribeDelegationTokenResponse {
            error_code,
            ..Default::default()
        },
    }
}

/// Runs an operation. These responses have no error message, so it is logged.
async fn run<T>(
    shard: &Shard,
    context: &RequestContext,
    operation: impl AsyncFnOnce(TokenAdmin<'_>) -> Result<T, Rejection>,
) -> Result<T, i16> {
    let caller = context.caller();
    let result = async { operation(TokenAdmin::new(shard, caller, context.login)?).await };
    result.await.map_err(|Rejection { code, message, .. }| {
        millrace_log::debug!(%caller, reason = ?message, "refused a delegation token request");
        code as i16
    })
}

fn user_name(principal: TokenPrincipal) -> Result<String, Rejection> {
    match principal.principal_type == USER {
        true => Ok(principal.principal_name),
        false => Err(Rejection::new(
            ErrorCode::InvalidPrincipalType,
            "the principal type must be User",
        )),
    }
}

fn token_to_wire(IssuedToken { token, hmac }: IssuedToken) -> DescribedDelegationToken {
    let renewers = token.renewers.iter().map(|name| TokenPrincipal {
        principal_type: USER.to_owned(),
        principal_name: name.clone(),
    });
    DescribedDelegationToken {
        principal_type: USER.to_owned(),
        principal_name: token.owner.clone(),
        token_requester_principal_type: USER.to_owned(),
        token_requester_principal_name: token.requester.clone(),
        issue_timestamp: token.issued_ms,
        expiry_timestamp: token.expiry_ms,
        max_timestamp: token.max_ms,
        token_id: token.id.clone(),
        hmac: hmac.expose().to_vec().into(),
        renewers: renewers.collect(),
    }
}
