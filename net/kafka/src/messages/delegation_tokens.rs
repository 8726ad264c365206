//! Creating, renewing, expiring and describing delegation tokens (KIP-48).

use crate::SecretBytes;
use crate::table::{empty, messages};

messages! {
    /// The CreateDelegationToken request.
    CreateDelegationTokenRequest {
        owner_principal_type: Option<String> [3..] = empty(),
        owner_principal_name: Option<String> [3..] = empty(),
        renewers: Vec<TokenPrincipal>,
        max_lifetime_ms: i64,
    }

    /// An owner or a renewer of a token.
    TokenPrincipal {
        principal_type: String,
        principal_name: String,
    }

    /// The CreateDelegationToken response.
    CreateDelegationTokenResponse {
        error_code: i16,
        principal_type: String,
        principal_name: String,
        token_requester_principal_type: String [3.., else omitted],
        token_requester_principal_name: String [3.., else omitted],
        issue_timestamp_ms: i64,
        expiry_timestamp_ms: i64,
        max_timestamp_ms: i64,
        token_id: String,
        hmac: SecretBytes,
        throttle_time_ms: i32,
    }

    /// The RenewDelegationToken request.
    RenewDelegationTokenRequest {
        hmac: SecretBytes,
        renew_period_ms: i64,
    }

    /// The RenewDelegationToken response.
    RenewDelegationTokenResponse {
        error_code: i16,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }

    /// The ExpireDelegationToken request.
    ExpireDelegationTokenRequest {
        hmac: SecretBytes,
        expiry_time_period_ms: i64,
    }

    /// The ExpireDelegationToken response.
    ExpireDelegationTokenResponse {
        error_code: i16,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }

    /// The DescribeDelegationToken request.
    DescribeDelegationTokenRequest {
        owners: Option<Vec<TokenPrincipal>>,
    }

    /// The DescribeDelegationToken response.
    DescribeDelegationTokenResponse {
        error_code: i16,
        tokens: Vec<DescribedDelegationToken>,
        throttle_time_ms: i32,
    }

    /// Part of [`DescribeDelegationTokenResponse`].
    DescribedDelegationToken {
        principal_type: String,
        principal_name: String,
        token_requester_principal_type: String [3.., else omitted],
        token_requester_principal_name: String [3.., else omitted],
        issue_timestamp: i64,
        expiry_timestamp: i64,
        max_timestamp: i64,
        token_id: String,
        hmac: SecretBytes,
        renewers: Vec<TokenPrincipal>,
    }
}
