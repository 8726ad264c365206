//! Creates, renews, expires and lists delegation tokens (KIP-48).
//!
//! **Invariant:** an HMAC is returned only to a caller who may act as the token's owner, and is
//! neither stored nor logged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millrace_macros::boxed;
use millrace_model::{ErrorCode, Now, Secret};
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Command, DelegationToken, Operation, QUEUES, ResourceType, TokenChange,
};
use millrace_runtime::random_bits;
use millrace_security::Principal;
use millrace_security::delegation::{DelegationKey, token_id};
use millrace_security::rules::Resource;
use millrace_shard::clock;
use millrace_shard::shard::Shard;

use super::{Caller, CallerIdentity};

/// The token operations of a caller who is allowed to use them.
pub struct TokenAdmin<'a> {
    shard: &'a Shard,
    caller: Caller<'a>,
    user: &'a str,
}

/// How a caller has authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginKind {
    /// With the caller's own credentials, or not at all.
    Direct,
    /// With a delegation token.
    Delegated,
}

/// A token with its HMAC.
pub struct IssuedToken {
    pub token: Arc<DelegationToken>,
    pub hmac: Secret,
}

impl<'a> TokenAdmin<'a> {
    /// # Errors
    /// `DELEGATION_TOKEN_REQUEST_NOT_ALLOWED` if the caller is anonymous, or has logged in with a
    /// token and could otherwise extend its own access.
    pub fn new(shard: &'a Shard, caller: Caller<'a>, login: LoginKind) -> Result<Self, Rejection> {
        match (caller.identity, login) {
            (CallerIdentity::User(user), LoginKind::Direct) => Ok(Self {
                shard,
                caller,
                user: user.name(),
            }),
            _ => Err(Rejection::new(
                ErrorCode::DelegationTokenRequestNotAllowed,
                "log in without a delegation token to manage tokens",
            )),
        }
    }

    /// Creates a token for `owner`, or else for the caller. A lifetime of 0 or less means the maximum.
    ///
    /// # Errors
    /// The caller is not authorized, `renewers` is an error, tokens are disabled, a limit is exceeded, or a broker is too old.
    #[boxed]
    pub async fn create(
        &self,
        owner: Option<String>,
        renewers: Result<Vec<String>, Rejection>,
        lifetime_ms: i64,
    ) -> Result<IssuedToken, Rejection> {
        let owner = owner.unwrap_or_else(|| self.user.to_owned());
        if owner != self.user {
            self.caller.authorize(
                Operation::CreateTokens,
                user_resource(&Principal::user(&owner)),
            )?;
        }
        let (renewers, key) = (renewers?, self.key()?);
        let random = random_bits()
            .map_err(|error| Rejection::new(ErrorCode::UnknownServerError, error.to_string()))?;
        let now = self.shard.clock().now();
        self.check_expires_none_early(now)?;
        let issued_ms = now.wall.0;
        let max_ms = deadline(
            issued_ms,
            lifetime_ms,
            self.shard.config().delegation_token_max_lifetime.0,
        );
        let token = DelegationToken {
            id: token_id(random),
            owner,
            requester: self.user.to_owned(),
            renewers,
            issued_ms,
            expiry_ms: max_ms.min(deadline(issued_ms, 0, self.renewal_period())),
            max_ms,
        };
        token.check()?;
        self.shard.require_feature_level(QUEUES).await?;
        self.commit(TokenChange::Create(token.clone())).await?;
        self.audit(
            "delegation token created",
            Operation::Create,
            &token,
            token.expiry_ms,
        );
        Ok(IssuedToken {
            hmac: key.hmac(&token.id),
            token: Arc::new(token),
        })
    }

    /// Issuing a token removes those that have expired by the wall clock, which may be wrong.
    fn check_expires_none_early(&self, now: Now) -> Result<(), Rejection> {
        let cluster = self.shard.metadata().cluster();
        let mut tokens = cluster.tokens();
        if tokens.any(|it| it.has_expired(now.wall.0) && !it.has_expired(now.expiry.0)) {
            let message = "the broker's clock may be wrong, so it issues no delegation token now; see `millctl cluster health`";
            return Err(Rejection::new(ErrorCode::RequestTimedOut, message));
        }
        Ok(())
    }

    /// Renews a token and returns its expiry. A period of 0 or less means the maximum.
    ///
    /// # Errors
    /// Tokens are disabled, the token is unknown or has expired, or the caller may not renew it.
    #[boxed]
    pub async fn renew(&self, hmac: &Secret, period_ms: i64) -> Result<i64, Rejection> {
        let (token, now_ms) = (self.find(hmac).await?, clock::timestamp().0);
        check_not_expired(&token, now_ms)?;
        self.check_renewer(&token)?;
        self.set_expiry(
            &token,
            now_ms,
            deadline(now_ms, period_ms, self.renewal_period()),
        )
        .await
    }

    /// Makes a token expire after a period, and returns its expiry. A negative period removes it.
    ///
    /// # Errors
    /// The same as [`Self::renew`].
    #[boxed]
    pub async fn expire(&self, hmac: &Secret, period_ms: i64) -> Result<i64, Rejection> {
        let (token, now_ms) = (self.find(hmac).await?, clock::timestamp().0);
        self.check_renewer(&token)?;
        if period_ms < 0 {
            let id = token.id.clone();
            self.commit(TokenChange::Remove { id }).await?;
            self.audit(
                "delegation token removed",
                Operation::Delete,
                &token,
                now_ms,
            );
            return Ok(now_ms);
        }
        check_not_expired(&token, now_ms)?;
        self.set_expiry(&token, now_ms, now_ms.saturating_add(period_ms))
            .await
    }

    /// Lists the valid tokens that the caller may see. `users` selects by owner, requester or renewer.
    ///
    /// # Errors
    /// Tokens are disabled.
    #[boxed]
    pub async fn list(
        &self,
        users: Option<BTreeSet<String>>,
    ) -> Result<Vec<IssuedToken>, Rejection> {
        let (key, now_ms) = (self.key()?, clock::timestamp().0);
        let cluster = self.shard.metadata().cluster().clone();
        let is_selected = |user| {
            users
                .as_ref()
                .is_none_or(|users| users.contains::<str>(user))
        };
        let (mut listed, mut time_slice) = (Vec::new(), TimeSlice::default());
        for token in cluster.tokens() {
            if !token.has_expired(now_ms) && token.users().any(is_selected) && self.can_see(token) {
                listed.push(IssuedToken {
                    hmac: key.hmac(&token.id),
                    token: Arc::clone(token),
                });
            }
            time_slice.proceed().await;
        }
        Ok(listed)
    }

    fn can_see(&self, token: &DelegationToken) -> bool {
        let resource = Resource {
            kind: ResourceType::DelegationToken,
            name: &token.id,
        };
        let owner = Principal::user(&token.owner);
        token.users().any(|user| user == self.user)
            || self.caller.can(Operation::Describe, resource)
            || self
                .caller
                .can(Operation::DescribeTokens, user_resource(&owner))
    }

    fn key(&self) -> Result<DelegationKey, Rejection> {
        let key = self.shard.config().delegation_key.clone();
        key.ok_or_else(|| {
            Rejection::new(
                ErrorCode::DelegationTokenAuthDisabled,
                "delegation.token.secret.key is not set",
            )
        })
    }

    fn renewal_period(&self) -> Duration {
        self.shard.config().delegation_token_expiry_time.0
    }

    async fn find(&self, hmac: &Secret) -> Result<Arc<DelegationToken>, Rejection> {
        let (key, mut time_slice) = (self.key()?, TimeSlice::default());
        let cluster = self.shard.metadata().cluster().clone();
        for token in cluster.tokens() {
            if key.hmac(&token.id) == *hmac {
                return Ok(Arc::clone(token));
            }
            time_slice.proceed().await;
        }
        Err(Rejection::new(
            ErrorCode::DelegationTokenNotFound,
            "no token has this HMAC",
        ))
    }

    fn check_renewer(&self, token: &DelegationToken) -> Result<(), Rejection> {
        match token.is_renewable_by(self.user) {
            true => Ok(()),
            false => Err(Rejection::new(
                ErrorCode::DelegationTokenOwnerMismatch,
                "only the owner and the renewers may change a token",
            )),
        }
    }

    async fn set_expiry(
        &self,
        token: &DelegationToken,
        now_ms: i64,
        expiry_ms: i64,
    ) -> Result<i64, Rejection> {
        let (id, expiry_ms) = (token.id.clone(), expiry_ms.min(token.max_ms));
        self.commit(TokenChange::SetExpiry {
            id,
            now_ms,
            expiry_ms,
        })
        .await?;
        self.audit(
            "delegation token expiry changed",
            Operation::Alter,
            token,
            expiry_ms,
        );
        Ok(expiry_ms)
    }

    async fn commit(&self, change: TokenChange) -> Result<(), Rejection> {
        let command = Command::AlterToken(Box::new(change));
        self.shard.controller().propose(command).await.map(drop)
    }

    fn audit(
        &self,
        message: &'static str,
        operation: Operation,
        token: &DelegationToken,
        expiry_ms: i64,
    ) {
        let (id, owner) = (&token.id, token.owner.escape_debug());
        let subject = format!("{id} of User:{owner}, valid until {expiry_ms}");
        self.caller.audit_change(
            message,
            operation,
            ResourceType::DelegationToken.name(),
            subject,
        );
    }
}

fn user_resource(user: &Principal) -> Resource<'_> {
    Resource {
        kind: ResourceType::User,
        name: user.as_str(),
    }
}

fn check_not_expired(token: &DelegationToken, now_ms: i64) -> Result<(), Rejection> {
    match token.has_expired(now_ms) {
        true => Err(Rejection::new(
            ErrorCode::DelegationTokenExpired,
            "the token has expired",
        )),
        false => Ok(()),
    }
}

/// Returns the end of the requested period, which is at most `limit`. 0 or less requests the limit.
fn deadline(now_ms: i64, requested_ms: i64, limit: Duration) -> i64 {
    let limit_ms = i64::try_from(limit.as_millis()).unwrap_or(i64::MAX);
    now_ms.saturating_add(match requested_ms {
        ..=0 => limit_ms,
        _ => requested_ms.min(limit_ms),
    })
}
