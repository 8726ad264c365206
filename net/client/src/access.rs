//! Admin requests for users and access rules.

use millrace_wire::{
    AccessAsk, AccessRule, AccessTold, Explained, Request, Response, RuleFilter, StoredPassword,
    UserEntry,
};

use crate::{Client, ClientError, control};

impl Client {
    /// Lists the users that have a password.
    ///
    /// # Errors
    /// See [`ClientError`]. These errors also apply to the methods below.
    pub async fn users(&self) -> Result<Vec<UserEntry>, ClientError> {
        match self.call_access(AccessAsk::ListUsers).await? {
            AccessTold::Users(users) => Ok(users),
            other => Err(unexpected(other)),
        }
    }

    /// Creates a user. The cluster receives only a verifier of the password.
    ///
    /// An administrator has all permissions. So does the first user, unless the broker's `security`
    /// is `open`.
    ///
    /// # Errors
    /// `DUPLICATE_RESOURCE` if the user exists, `UNACCEPTABLE_CREDENTIAL`.
    pub async fn create_user(
        &self,
        name: &str,
        passwords: Vec<StoredPassword>,
        is_admin: bool,
    ) -> Result<(), ClientError> {
        let name = name.to_owned();
        let request = AccessAsk::CreateUser {
            name,
            passwords,
            is_admin,
        };
        self.call_access(request).await.map(drop)
    }

    /// Changes a user's password. The change takes effect for new connections.
    ///
    /// # Errors
    /// `RESOURCE_NOT_FOUND`, `UNACCEPTABLE_CREDENTIAL`.
    pub async fn change_password(
        &self,
        name: &str,
        passwords: Vec<StoredPassword>,
    ) -> Result<(), ClientError> {
        let name = name.to_owned();
        let request = AccessAsk::ChangePassword { name, passwords };
        self.call_access(request).await.map(drop)
    }

    /// Deletes a user and closes the user's connections. Access rules for the name are kept.
    ///
    /// # Errors
    /// `RESOURCE_NOT_FOUND`; `INVALID_REQUEST` for the last user.
    pub async fn delete_user(&self, name: &str) -> Result<(), ClientError> {
        let name = name.to_owned();
        let request = AccessAsk::DeleteUser { name };
        self.call_access(request).await.map(drop)
    }

    /// Returns the access rules that match a filter.
    ///
    /// # Errors
    /// `INVALID_REQUEST`.
    pub async fn access_rules(&self, filter: RuleFilter) -> Result<Vec<AccessRule>, ClientError> {
        match self.call_access(AccessAsk::FindRules(filter)).await? {
            AccessTold::Rules(rules) => Ok(rules),
            other => Err(unexpected(other)),
        }
    }

    /// Atomically removes the rules that match the filters and adds new rules. Returns the rules
    /// removed by each filter.
    ///
    /// # Errors
    /// `INVALID_REQUEST`.
    pub async fn exchange_access_rules(
        &self,
        remove: Vec<RuleFilter>,
        add: Vec<AccessRule>,
    ) -> Result<Vec<Vec<AccessRule>>, ClientError> {
        let request = AccessAsk::ExchangeRules { remove, add };
        match self.call_access(request).await? {
            AccessTold::Removed(rules) => Ok(rules),
            other => Err(unexpected(other)),
        }
    }

    /// Returns the rule that decides an [`AccessAsk::Explain`] request.
    ///
    /// # Errors
    /// `INVALID_REQUEST`.
    pub async fn explain_access(&self, request: AccessAsk) -> Result<Explained, ClientError> {
        match self.call_access(request).await? {
            AccessTold::Explained(explanation) => Ok(explanation),
            other => Err(unexpected(other)),
        }
    }

    async fn call_access(&self, request: AccessAsk) -> Result<AccessTold, ClientError> {
        match self.request(&Request::Access(Box::new(request))).await? {
            Response::Access(response) => Ok(*response),
            other => Err(control::unexpected(other)),
        }
    }
}

fn unexpected(response: AccessTold) -> ClientError {
    control::unexpected(Response::Access(Box::new(response)))
}
