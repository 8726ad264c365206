//! The steps of a login that run PBKDF2, and therefore run off the shards.

use super::delegated::{TokenCheck, TokenProof};
use super::exchange::{Authenticated, UserSource};
use super::password::{CheckedPlain, PlainCheck};
use super::scram::PendingProof;
use super::{JaasUsers, LoginFailure, Verifiers};
use crate::{Now, Secret};

/// A pending password check, which is too slow to run on a shard.
#[derive(Debug)]
pub struct PasswordCheck(pub(super) Check);

#[derive(Debug)]
pub(super) enum Check {
    Plain(PlainCheck),
    Jaas(Box<JaasCheck>),
    Token(Box<TokenCheck>),
}

/// The result of a password check.
#[derive(Debug)]
pub struct CheckedPassword(Checked);

#[derive(Debug)]
enum Checked {
    Plain(CheckedPlain),
    Jaas(Result<JaasLogin, LoginFailure>),
    Token(Result<Box<TokenProof>, LoginFailure>),
}

/// A pending check of a SCRAM proof against JAAS passwords. The keys are derived with the salt that
/// the client already has, so the challenge does not reveal which JAAS users exist.
#[derive(Debug)]
pub(super) struct JaasCheck {
    pending: PendingProof,
    message: Vec<u8>,
    passwords: Vec<Secret>,
    /// The failure of the check against the cluster's users.
    failure: LoginFailure,
}

/// A JAAS user whose proof is valid.
#[derive(Debug)]
struct JaasLogin {
    name: String,
    /// The server's final message, which proves that the broker knows the password.
    response: Vec<u8>,
}

impl PasswordCheck {
    /// Runs the check, which takes a few milliseconds. Call it off the shards, with limited
    /// concurrency. An unknown user takes as long as a real one.
    #[must_use]
    pub fn run(self) -> CheckedPassword {
        CheckedPassword(match self.0 {
            Check::Plain(check) => Checked::Plain(check.run()),
            Check::Jaas(check) => Checked::Jaas(check.run()),
            Check::Token(check) => Checked::Token(check.run().map(Box::new)),
        })
    }
}

impl CheckedPassword {
    /// Returns the ID of the delegation token whose HMAC the client has proven.
    #[must_use]
    pub fn proven_token(&self) -> Option<&str> {
        match &self.0 {
            Checked::Token(Ok(proof)) => Some(proof.pending.user()),
            _ => None,
        }
    }

    /// Returns the user if the password matched and the user still exists.
    pub(super) fn verdict(
        self,
        now: Now,
        verifiers: &mut Verifiers<'_>,
    ) -> Result<Authenticated, LoginFailure> {
        match self.0 {
            Checked::Plain(checked) => {
                let is_jaas_user = verifiers.jaas_users.contains(checked.user());
                match checked.verdict(verifiers.users, verifiers.passwords) {
                    Ok(user) => Ok(Authenticated::by_password(user, UserSource::Cluster)),
                    Err(_) if is_jaas_user => Err(LoginFailure::WrongPassword),
                    Err(failure) => Err(failure),
                }
            }
            Checked::Token(proof) => proof?.verdict(now, verifiers),
            Checked::Jaas(checked) => {
                let JaasLogin { name, response } = checked?;
                if !verifiers.jaas_users.contains(&name) {
                    return Err(LoginFailure::UnknownUser);
                }
                Ok(Authenticated {
                    response,
                    ..Authenticated::by_password(name, UserSource::Jaas)
                })
            }
        }
    }
}

impl JaasCheck {
    /// Creates the check for a final message that the cluster's users rejected with `failure`.
    /// Returns `failure` if there are no JAAS users, or if another password would not help.
    pub(super) fn after_failure(
        failure: LoginFailure,
        pending: &PendingProof,
        message: &[u8],
        users: &JaasUsers,
    ) -> Result<Self, LoginFailure> {
        let is_wrong_proof = matches!(
            failure,
            LoginFailure::UnknownUser | LoginFailure::WrongPassword
        );
        if users.is_empty() || !is_wrong_proof {
            return Err(failure);
        }
        Ok(Self {
            pending: pending.clone(),
            message: message.to_vec(),
            passwords: users.passwords_of(pending.user()),
            failure,
        })
    }

    /// Runs the check, which takes a few milliseconds, also for an unknown user.
    ///
    /// # Errors
    /// The proof matches none of the user's passwords.
    fn run(self) -> Result<JaasLogin, LoginFailure> {
        if self.passwords.is_empty() {
            std::hint::black_box(self.pending.with_password(None));
            return Err(self.failure);
        }
        let finish = |password: &Secret| {
            let pending = self.pending.with_password(Some(password));
            pending.finish(&self.message).ok()
        };
        let response = self.passwords.iter().find_map(finish);
        Ok(JaasLogin {
            response: response.ok_or(LoginFailure::WrongPassword)?,
            name: self.pending.user().to_owned(),
        })
    }
}
