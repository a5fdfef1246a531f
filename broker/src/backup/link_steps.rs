//! The steps of the Backup API that the link of a standby cluster uses. They need no bucket.

use klamm_consensus::standby::is_standby;
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use klamm_protocol::standby::{CredentialsReport, ReplicasReport, ReportedCredential, encode_report};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::Identity;

use super::link_cuts::{LinkCuts, StepResult};
use crate::connection::Caller;
use crate::context::Context;
use crate::replica::Replicas;

/// Whether a request is one of these steps.
pub(crate) fn is_link_step(request: &BackupRequest) -> bool {
    (backup::CUT..=backup::CREDENTIALS).contains(&request.step)
}

/// Handles one of these steps. A broker that does not serve, because it starts or stops, takes no part.
pub(crate) fn respond_to_link(
    cx: &mut Context,
    replicas: &mut Replicas,
    (cuts, serves): (&mut LinkCuts, bool),
    caller: &Caller,
    request: &BackupRequest,
) -> BackupResponse {
    let result = match request.step {
        backup::CUT_RELEASE => cuts.respond(cx, replicas, request),
        _ if !serves => Err((ErrorCode::KAFKA_STORAGE_ERROR, "it starts or stops".to_owned())),
        backup::CUT => cuts.take(cx, replicas, request),
        backup::REPLICAS => report_replicas(cx, replicas),
        backup::CREDENTIALS => Ok(encode_report(&credentials(cx, &caller.connection.identity))),
        _ => cuts.respond(cx, replicas, request),
    };
    match result {
        Ok(report) => BackupResponse {
            report,
            ..BackupResponse::default()
        },
        Err((error_code, reason)) => BackupResponse {
            error_code,
            error_message: Some(reason.into()),
            ..BackupResponse::default()
        },
    }
}

fn report_replicas(cx: &Context, replicas: &mut Replicas) -> StepResult {
    let not_yet = |reason: &str| (ErrorCode::REQUEST_TIMED_OUT, reason.to_owned());
    // Only then does the report stay true. And a link that is late must not end the transactions of a primary.
    if !is_standby(&cx.image) {
        return Err(not_yet("it is not read-only"));
    }
    let replicas = replicas
        .report_replicas(cx)
        .ok_or_else(|| not_yet("it opens its logs"))?;
    Ok(encode_report(&ReplicasReport { replicas }))
}

/// Hashes let a client guess passwords at leisure, and no API of Kafka returns them. Every client may have the right to
/// ClusterAction, as without an authorizer. So only those that `super.users` names get more than the users.
fn credentials(cx: &Context, client: &Identity) -> CredentialsReport {
    let setting = cx.config.values.find("super.users").0.unwrap_or_default();
    let super_users = Vec::from_iter(setting.split(';').map(str::trim).filter(|name| !name.is_empty()));
    let is_super =
        client.is_ourselves() || (client.principals().iter()).any(|one| super_users.contains(&&**one));
    let credentials = (cx.image.security.scram_users()).map(|(user, hash, credential)| {
        let mut reported = ReportedCredential {
            user: user.clone(),
            mechanism: hash as i8,
            ..ReportedCredential::default()
        };
        if is_super {
            reported.iterations = credential.iterations.cast_signed();
            reported.salt = credential.salt.clone().into();
            reported.keys = [&credential.stored_key[..], &credential.server_key[..]]
                .concat()
                .into();
        }
        reported
    });
    CredentialsReport {
        super_users: super_users
            .iter()
            .filter(|_| is_super)
            .map(|name| Str::from(*name))
            .collect(),
        credentials: credentials.collect(),
    }
}
