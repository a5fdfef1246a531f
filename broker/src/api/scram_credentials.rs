//! DescribeUserScramCredentials and AlterUserScramCredentials (keys 50 and 51): users that log in with SCRAM (KIP-554).
//!
//! Clients send a salted password. The broker stores only what verifies it, which is not enough to log in.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_consensus::security::{ScramChange, SecurityRequest, SecurityResponse};
use klamm_consensus::{ControllerRequest, ControllerResponse, MetadataImage};
use klamm_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
};
use klamm_protocol::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use klamm_protocol::{CollectMap, ErrorCode, Str};
use klamm_security::sasl::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::base::limits::SCRAM_CHANGES_MAX;
use crate::context::Context;
use crate::metadata::refusal;

/// Most bytes of a salt. Kafka's tools create 26.
const SALT_MAX: usize = 1_024;

const TIMEOUT_MS: u64 = 30_000;

/// Handles DescribeUserScramCredentials. As in Kafka, naming a user twice is an error.
pub(crate) fn describe(
    image: &MetadataImage,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let security = &image.security;
    let requested = request.users.filter(|users| !users.is_empty());
    let (mut users, mut twice) = (BTreeSet::new(), BTreeSet::new());
    match requested {
        None => users.extend(security.scram_users().map(|(user, ..)| user.clone())),
        Some(requested) => {
            for user in requested {
                if !users.insert(user.name.clone()) {
                    twice.insert(user.name);
                }
            }
        }
    }
    let results = users.into_iter().map(|user| {
        let credentials = [ScramHash::Sha256, ScramHash::Sha512]
            .into_iter()
            .filter_map(|hash| {
                Some(CredentialInfo {
                    mechanism: hash as i8,
                    iterations: security.scram(&user, hash)?.iterations.cast_signed(),
                })
            });
        let known: Vec<CredentialInfo> = credentials.collect();
        let (error_code, message) = match known.first() {
            _ if twice.contains(&user) => (
                ErrorCode::DUPLICATE_RESOURCE,
                Some(format!("user {:?} is named twice", &*user)),
            ),
            None => (
                ErrorCode::RESOURCE_NOT_FOUND,
                Some(format!("user {:?} has no SCRAM credentials", &*user)),
            ),
            Some(_) => (ErrorCode::NONE, None),
        };
        DescribeUserScramCredentialsResult {
            credential_infos: if error_code.is_none() { known } else { Vec::new() },
            user,
            error_code,
            error_message: message.map(Str::from),
        }
    });
    DescribeUserScramCredentialsResponse {
        results: results.collect(),
        ..DescribeUserScramCredentialsResponse::default()
    }
}

/// Why a change is refused.
type Rejection = (ErrorCode, &'static str);

/// A request that waits for the controller's decision, and the changes that were already refused.
#[derive(Debug)]
pub(crate) struct PendingScramChange {
    users: BTreeSet<Str>,
    altered: Vec<Str>,
    wrong: BTreeMap<Str, Rejection>,
}

/// Handles AlterUserScramCredentials. Each user succeeds or fails on its own. A node sends this request itself only to
/// create the cluster's first users, and that overwrites no existing user.
pub(crate) fn alter(
    cx: &mut Context,
    id: RequestId,
    is_of_node: bool,
    request: AlterUserScramCredentialsRequest,
) -> NextAction<PendingScramChange> {
    let mut wrong: BTreeMap<Str, Rejection> = BTreeMap::new();
    let mut changes: Vec<ScramChange> = Vec::new();
    let (mut users, mut named) = (BTreeSet::new(), BTreeSet::new());
    let deletions = request
        .deletions
        .into_iter()
        .map(|deletion| (deletion.name, deletion.mechanism, None));
    let upsertions = request.upsertions.into_iter().map(|new| {
        let credential = (new.iterations, new.salt, new.salted_password);
        (new.name, new.mechanism, Some(credential))
    });
    let takes_copies = klamm_consensus::standby::is_standby(&cx.image);
    let is_too_long = deletions.len() + upsertions.len() > SCRAM_CHANGES_MAX;
    for (user, mechanism, credential) in deletions.chain(upsertions) {
        users.insert(user.clone());
        let change = (|| {
            if is_too_long {
                return Err((ErrorCode::POLICY_VIOLATION, "Too many changes at once"));
            }
            if user.is_empty() {
                return Err((ErrorCode::UNACCEPTABLE_CREDENTIAL, "Username must not be empty"));
            }
            let hash = ScramHash::from_number(mechanism)
                .ok_or((ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism"))?;
            // Kafka refuses two mechanisms for one user in a request, but `kafka-configs` sends exactly that. It is
            // allowed here.
            if !named.insert((user.clone(), hash)) {
                return Err((
                    ErrorCode::DUPLICATE_RESOURCE,
                    "A user credential cannot be altered twice in the same request",
                ));
            }
            // Any client that names the user gets the salt, even before a login.
            let is_long = |(_, salt, _): &(i32, Bytes, Bytes)| salt.len() > SALT_MAX;
            if credential.as_ref().is_some_and(is_long) {
                return Err((ErrorCode::UNACCEPTABLE_CREDENTIAL, "The salt is too long"));
            }
            let credential = credential.map(|(iterations, salt, salted)| match u32::try_from(iterations) {
                Ok(iterations) if iterations < ITERATIONS_MIN => {
                    Err((ErrorCode::UNACCEPTABLE_CREDENTIAL, "Too few iterations"))
                }
                Ok(iterations) if iterations <= ITERATIONS_MAX => {
                    Ok(ScramCredential::of_salted(hash, &salted, &salt, iterations))
                }
                Ok(_) => Err((ErrorCode::UNACCEPTABLE_CREDENTIAL, "Too many iterations")),
                Err(_) => (copied_credential(hash, iterations, &salt, &salted).filter(|_| takes_copies))
                    .ok_or((ErrorCode::UNACCEPTABLE_CREDENTIAL, "Too few iterations")),
            });
            Ok(ScramChange {
                user: user.clone(),
                hash,
                credential: credential.transpose()?,
            })
        })();
        match change {
            Ok(change) => changes.push(change),
            Err(problem) => {
                wrong.entry(user).or_insert(problem);
            }
        }
    }
    // One refused change of a user refuses all of its changes.
    changes.retain(|change| !wrong.contains_key(&change.user));
    let altered: Vec<Str> = changes.iter().map(|change| change.user.clone()).collect();
    changes.extend(is_of_node.then(ScramChange::only_new));
    let request = ControllerRequest::Security(SecurityRequest::AlterScram(changes));
    cx.send_to_controller(Waiter::Request(id), request, TIMEOUT_MS);
    NextAction::Wait(PendingScramChange {
        users,
        altered,
        wrong,
    })
}

/// Reads a credential that the link of a standby has [copied](klamm_protocol::standby::ReportedCredential).
fn copied_credential(hash: ScramHash, negated: i32, salt: &[u8], keys: &[u8]) -> Option<ScramCredential> {
    let key_bytes = match hash {
        ScramHash::Sha256 => 32,
        ScramHash::Sha512 => 64,
    };
    let (iterations, (stored_key, server_key)) = (negated.unsigned_abs(), keys.split_at_checked(key_bytes)?);
    let is_valid = server_key.len() == key_bytes && (ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations);
    is_valid.then(|| ScramCredential {
        salt: salt.to_vec(),
        stored_key: stored_key.to_vec(),
        server_key: server_key.to_vec(),
        iterations,
    })
}

impl PendingScramChange {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> AlterUserScramCredentialsResponse {
        let mut refused: BTreeMap<Str, (ErrorCode, Option<Str>)> = self
            .wrong
            .into_iter()
            .map(|(user, (code, message))| (user, (code, Some(message.into()))))
            .collect_map();
        match response {
            Ok(ControllerResponse::Security(SecurityResponse::AlteredScram(results))) => {
                for (user, result) in self.altered.into_iter().zip(results) {
                    if let Err(refusal) = result {
                        refused.insert(user, (refusal.code, refusal.message));
                    }
                }
            }
            other => {
                let refusal = refusal(other);
                refused.extend(
                    self.altered
                        .into_iter()
                        .map(|user| (user, (refusal.code, refusal.message.clone()))),
                );
            }
        }
        let results = self.users.into_iter().map(|user| {
            let (error_code, error_message) = refused.remove(&user).unwrap_or((ErrorCode::NONE, None));
            AlterUserScramCredentialsResult {
                user,
                error_code,
                error_message,
            }
        });
        AlterUserScramCredentialsResponse {
            results: results.collect(),
            ..AlterUserScramCredentialsResponse::default()
        }
    }
}
