//! SCRAM credentials: how they are derived from passwords, and how changes are validated.
//!
//! The cluster stores a salt and two keys per mechanism (RFC 5802, section 3), never the password.
//! Passwords are hashed as raw bytes without SASLprep, as Kafka's clients do. Following the RFC
//! here would lock out users with non-ASCII passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use millrace_kafka::AlterUserScramCredentialsRequest;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{CredentialChange, ScramCredential, ScramMechanism};
use ring::{digest, hmac, pbkdf2};

use crate::Secret;

/// The allowed PBKDF2 iteration counts, as in Kafka. Clients compute them on every login.
pub const ITERATIONS: RangeInclusive<u32> = 4_096..=16_384;

/// The default iteration count, which costs a client about 3 ms per login.
pub const DEFAULT_ITERATIONS: u32 = 8_192;

/// Length of a salt in bytes.
pub const SALT_LEN: usize = 24;

/// A file in the broker's data directory that, on the next start, resets a user's password and
/// grants it all permissions.
pub const RESET_FILE: &str = "reset.user";

/// The hash functions of a SCRAM mechanism.
pub(crate) struct HashFunctions {
    hmac: hmac::Algorithm,
    digest: &'static digest::Algorithm,
    pbkdf2: pbkdf2::Algorithm,
}

impl HashFunctions {
    pub(crate) fn for_mechanism(mechanism: ScramMechanism) -> Self {
        match mechanism {
            ScramMechanism::Sha256 => Self {
                hmac: hmac::HMAC_SHA256,
                digest: &digest::SHA256,
                pbkdf2: pbkdf2::PBKDF2_HMAC_SHA256,
            },
            ScramMechanism::Sha512 => Self {
                hmac: hmac::HMAC_SHA512,
                digest: &digest::SHA512,
                pbkdf2: pbkdf2::PBKDF2_HMAC_SHA512,
            },
        }
    }

    pub(crate) fn hmac(&self, key: &[u8], message: &[u8]) -> Vec<u8> {
        let key = hmac::Key::new(self.hmac, key);
        hmac::sign(&key, message).as_ref().to_vec()
    }

    pub(crate) fn hash(&self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.digest, bytes).as_ref().to_vec()
    }

    fn salted(&self, password: &Secret, salt: &[u8], iterations: NonZeroU32) -> Secret {
        let mut salted = vec![0; self.digest.output_len()];
        pbkdf2::derive(
            self.pbkdf2,
            iterations,
            salt,
            password.expose(),
            &mut salted,
        );
        Secret::new(salted)
    }
}

/// Returns the salted password that a client sends to set a credential. This runs PBKDF2.
#[must_use]
pub fn salted_password(
    mechanism: ScramMechanism,
    password: &Secret,
    salt: &[u8],
    iterations: NonZeroU32,
) -> Secret {
    HashFunctions::for_mechanism(mechanism).salted(password, salt, iterations)
}

/// Derives a credential from a password. This runs PBKDF2, so it must not be called on a shard's
/// thread.
#[must_use]
pub fn from_password(
    mechanism: ScramMechanism,
    password: &Secret,
    salt: &[u8],
    iterations: NonZeroU32,
) -> ScramCredential {
    let salted = HashFunctions::for_mechanism(mechanism).salted(password, salt, iterations);
    from_salted_password(mechanism, &salted, salt, iterations.get())
}

/// Derives a credential from a salted password. That value is equivalent to the password and must
/// never be stored or logged.
#[must_use]
pub fn from_salted_password(
    mechanism: ScramMechanism,
    salted: &Secret,
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    let functions = HashFunctions::for_mechanism(mechanism);
    let client_key = Secret::new(functions.hmac(salted.expose(), b"Client Key"));
    ScramCredential {
        iterations,
        salt: salt.to_vec(),
        stored_key: functions.hash(client_key.expose()),
        server_key: functions.hmac(salted.expose(), b"Server Key"),
    }
}

/// Derives a credential for every mechanism, so that a client can log in with any of them. `salts`
/// must be random.
#[must_use]
pub fn for_every_mechanism(
    password: &Secret,
    salts: [[u8; SALT_LEN]; 2],
    iterations: NonZeroU32,
) -> Vec<CredentialChange> {
    let salted = ScramMechanism::ALL.into_iter().zip(salts);
    let change = |(mechanism, salt): (_, [u8; SALT_LEN])| CredentialChange {
        mechanism,
        credential: Some(from_password(mechanism, password, &salt, iterations)),
    };
    salted.map(change).collect()
}

/// Validates an AlterUserScramCredentials request and returns each user's changes or error. Whether
/// a deleted credential exists is checked when the change is applied.
///
/// # Errors
/// Per user: `UNACCEPTABLE_CREDENTIAL` for an invalid name, iteration count or hash,
/// `UNSUPPORTED_SASL_MECHANISM` for an unknown mechanism, and `DUPLICATE_RESOURCE` for a repeated
/// one.
#[must_use]
pub fn validate(
    request: &AlterUserScramCredentialsRequest,
) -> BTreeMap<String, Result<Vec<CredentialChange>, Rejection>> {
    let deletions = request.deletions.iter().map(|deletion| {
        let change = known_mechanism(deletion.mechanism).map(|mechanism| CredentialChange {
            mechanism,
            credential: None,
        });
        (&deletion.name, deletion.mechanism, change)
    });
    let upsertions = request.upsertions.iter().map(|new| {
        let salted = || Secret::new(new.salted_password.expose().to_vec());
        let change = known_mechanism(new.mechanism).and_then(|mechanism| {
            let iterations = check_strength(mechanism, new.iterations, &new.salt, &salted())?;
            let credential = from_salted_password(mechanism, &salted(), &new.salt, iterations);
            Ok(CredentialChange {
                mechanism,
                credential: Some(credential),
            })
        });
        (&new.name, new.mechanism, change)
    });
    let mut seen = BTreeSet::new();
    let mut users: BTreeMap<String, Result<Vec<CredentialChange>, Rejection>> = BTreeMap::new();
    for (name, mechanism, change) in deletions.chain(upsertions) {
        let change = match seen.insert((name, mechanism)) {
            _ if name.is_empty() => reject(
                ErrorCode::UnacceptableCredential,
                "the user name must not be empty",
            ),
            true => change,
            false => reject(
                ErrorCode::DuplicateResource,
                "a request may alter each credential only once",
            ),
        };
        let changes = users.entry(name.clone()).or_insert(Ok(Vec::new()));
        match (changes.as_mut(), change) {
            (Ok(accepted), Ok(change)) => accepted.push(change),
            (Ok(_), Err(rejection)) => *changes = Err(rejection),
            (Err(_), _) => {}
        }
    }
    users
}

fn known_mechanism(number: i8) -> Result<ScramMechanism, Rejection> {
    let unknown = || {
        Rejection::new(
            ErrorCode::UnsupportedSaslMechanism,
            "passwords are for SCRAM-SHA-256 (1) and SCRAM-SHA-512 (2)",
        )
    };
    ScramMechanism::from_code(number).ok_or_else(unknown)
}

fn check_strength(
    mechanism: ScramMechanism,
    iterations: i32,
    salt: &[u8],
    salted: &Secret,
) -> Result<u32, Rejection> {
    let rounds = u32::try_from(iterations).ok();
    let Some(rounds) = rounds.filter(|rounds| ITERATIONS.contains(rounds)) else {
        let (min, max) = (ITERATIONS.start(), ITERATIONS.end());
        let message = format!("{iterations} iterations: the allowed range is {min} to {max}");
        return Err(Rejection::new(ErrorCode::UnacceptableCredential, message));
    };
    match salted.expose().len() == mechanism.hash_len() && !salt.is_empty() {
        true => Ok(rounds),
        false => reject(
            ErrorCode::UnacceptableCredential,
            "the salted password must have the length of its hash, and the salt must not be empty",
        ),
    }
}

fn reject<T>(code: ErrorCode, message: &str) -> Result<T, Rejection> {
    Err(Rejection::new(code, message))
}

#[cfg(test)]
mod tests {
    use millrace_kafka::{ScramCredentialDeletion, ScramCredentialUpsertion};

    use super::*;

    fn upsertion(name: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
        ScramCredentialUpsertion {
            name: name.to_owned(),
            mechanism,
            iterations,
            salt: vec![1; 20].into(),
            salted_password: vec![2; if mechanism == 2 { 64 } else { 32 }].into(),
        }
    }

    #[test]
    fn password_changes_are_rejected_with_kafka_codes() {
        let request = AlterUserScramCredentialsRequest {
            deletions: vec![ScramCredentialDeletion {
                name: "gone".to_owned(),
                mechanism: 1,
            }],
            upsertions: vec![
                upsertion("both", 1, 4_096),
                upsertion("both", 2, 16_384),
                upsertion("weak", 1, 100),
                upsertion("slow", 1, 16_385),
                upsertion("md5", 3, 8_192),
                upsertion("twice", 1, 8_192),
                upsertion("twice", 1, 8_192),
                upsertion("", 1, 8_192),
                ScramCredentialUpsertion {
                    salted_password: vec![2; 31].into(),
                    ..upsertion("short", 1, 8_192)
                },
            ],
        };
        let validated = validate(&request);
        let codes: Vec<_> = validated
            .iter()
            .map(|(name, changes)| {
                let changes = changes.as_ref();
                (name.as_str(), changes.map(Vec::len).map_err(|it| it.code))
            })
            .collect();
        assert_eq!(
            codes,
            [
                ("", Err(ErrorCode::UnacceptableCredential)),
                ("both", Ok(2)),
                ("gone", Ok(1)),
                ("md5", Err(ErrorCode::UnsupportedSaslMechanism)),
                ("short", Err(ErrorCode::UnacceptableCredential)),
                ("slow", Err(ErrorCode::UnacceptableCredential)),
                ("twice", Err(ErrorCode::DuplicateResource)),
                ("weak", Err(ErrorCode::UnacceptableCredential)),
            ]
        );
    }

    #[test]
    fn client_side_salting_derives_the_same_keys() {
        let password = Secret::from("pä ss,=\"".to_owned());
        let rounds = NonZeroU32::new(4_096).unwrap();
        for (at, change) in for_every_mechanism(&password, [[1; SALT_LEN], [2; SALT_LEN]], rounds)
            .into_iter()
            .enumerate()
        {
            let salt = [at as u8 + 1; SALT_LEN];
            let salted =
                HashFunctions::for_mechanism(change.mechanism).salted(&password, &salt, rounds);
            let credential = from_salted_password(change.mechanism, &salted, &salt, 4_096);
            assert_eq!(change.credential, Some(credential));
        }
    }
}
