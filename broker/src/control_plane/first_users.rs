//! The first users of a cluster (`klamm.users`): without them, no client could log in to create any.
//!
//! A broker asks for a user until its metadata shows that user, and accepts no clients before. The metadata also
//! remembers deleted users, so a first user is made once.

use std::collections::BTreeMap;

use klamm_consensus::ControllerRequest;
use klamm_consensus::security::{ScramChange, SecurityRequest};
use klamm_protocol::frame;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use klamm_security::Identity;
use klamm_security::sasl::{Mechanism, ScramCredential};

use crate::base::ids::Waiter;
use crate::config::FirstUser;
use crate::context::Context;
use crate::metadata::cluster::controller_at;
use crate::metadata::remote;
use crate::peers::{CallPurpose, Channel};

/// How long the users may take to appear in the metadata before the broker asks again.
const RETRY_MS: u64 = 5_000;

/// The key of AlterUserScramCredentials.
const ALTER_USER_SCRAM_CREDENTIALS: i16 = 51;

/// The progress of this broker's first users.
#[derive(Default)]
pub(super) struct FirstUsers {
    /// When the broker last asked for them.
    requested_ms: Option<u64>,
    /// Whether the metadata has had every one of them.
    pub are_made: bool,
}

impl FirstUsers {
    /// Asks the active controller for the missing users, if that is due. The controller changes no user that it
    /// knows, so a late or repeated request does no harm.
    pub(crate) fn make(&mut self, cx: &mut Context, controller: Option<BrokerId>) {
        if self.are_made {
            return;
        }
        let (config, image) = (cx.config.clone(), cx.image.clone());
        let is_missing = |user: &&FirstUser| {
            image.security.scram(&user.name, user.hash).is_none() && !image.security.was_deleted(&user.name)
        };
        // Of two entries for one credential, the later one wins.
        let missing = config.security.first_users.iter().filter(is_missing);
        let missing: BTreeMap<_, _> = missing.map(|user| ((&user.name, user.hash), user)).collect();
        self.are_made = missing.is_empty();
        let is_due = self
            .requested_ms
            .is_none_or(|requested_ms| requested_ms + RETRY_MS <= cx.now.elapsed_ms);
        let Some(controller) = controller.filter(|_| is_due && !self.are_made) else {
            return;
        };
        if self.requested_ms.replace(cx.now.elapsed_ms).is_some() {
            tracing::warn!("the controller has not made the users of klamm.users yet; clients wait for them");
        }
        send_request(cx, controller, missing.into_values());
    }
}

fn send_request<'a>(cx: &mut Context, controller: BrokerId, users: impl Iterator<Item = &'a FirstUser>) {
    let (mut changes, mut upsertions) = (Vec::new(), Vec::new());
    for user in users {
        let salt = [cx.random.next().to_be_bytes(), cx.random.next().to_be_bytes()].concat();
        let salted = user.hash.salt(user.password.reveal(), &salt, user.iterations);
        changes.push(ScramChange {
            user: user.name.as_str().into(),
            hash: user.hash,
            credential: Some(ScramCredential::of_salted(
                user.hash,
                &salted,
                &salt,
                user.iterations,
            )),
        });
        upsertions.push(ScramCredentialUpsertion {
            name: user.name.as_str().into(),
            mechanism: user.hash as i8,
            iterations: user.iterations.cast_signed(),
            salt: salt.into(),
            salted_password: salted.into(),
        });
    }
    if controller == cx.broker() {
        changes.push(ScramChange::only_new());
        let request = ControllerRequest::Security(SecurityRequest::AlterScram(changes));
        return cx.send_to_controller(Waiter::NoReceiver, request, RETRY_MS);
    }
    let request = AlterUserScramCredentialsRequest {
        upsertions,
        ..AlterUserScramCredentialsRequest::default()
    };
    let parts = frame::encode_request(ALTER_USER_SCRAM_CREDENTIALS, 0, 0, None, &request);
    if let (Some(peer), Ok(parts)) = (controller_at(cx, controller), parts) {
        let request = remote::forward(&Identity::ourselves(), "", "", &parts);
        cx.send(
            (peer, Channel::Forward),
            RETRY_MS,
            request,
            CallPurpose::FirstUsers,
        );
    }
}

/// Warns of listeners where no client can log in, since SCRAM is their only mechanism and the cluster has no user.
pub(super) fn warn_if_no_users(cx: &Context) {
    let security = &cx.config.security;
    let is_coming = |user: &FirstUser| !cx.image.security.was_deleted(&user.name);
    if security.first_users.iter().any(is_coming) || cx.image.security.scram_users().next().is_some() {
        return;
    }
    for listener in &cx.config.listeners {
        let Some(sasl) = security.sasl.get(&listener.name) else {
            continue;
        };
        let is_scram = |mechanism: &Mechanism| matches!(mechanism, Mechanism::Scram(_));
        if sasl.mechanisms.iter().all(is_scram) {
            tracing::warn!(
                "no client can log in at {}, as the cluster has no users: start the broker with a first one, such as \
                 klamm.users=SCRAM-SHA-256=[name=admin,password=...], with a name that was never deleted",
                listener.name
            );
        }
    }
}
