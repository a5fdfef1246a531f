//! GetTelemetrySubscriptions (key 71) and PushTelemetry (key 72): what clients report about themselves (KIP-714). The
//! values become metrics of the broker (`docs/operate/monitoring.md`).

use klamm_protocol::messages::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use klamm_protocol::messages::push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};
use klamm_protocol::record::Compression;
use klamm_protocol::{ErrorCode, Uuid};

use crate::api::next::NextAction;
use crate::base::random;
use crate::connection::Caller;
use crate::connection::old_clients::OldClients;
use crate::context::Context;
use crate::job::Job;
use crate::job::report::{ReadReport, ReportDone};
use crate::telemetry::{Reporter, Telemetry};

/// The compressions that clients may use, the preferred one first.
const COMPRESSIONS: [Compression; 4] = [
    Compression::Zstd,
    Compression::Lz4,
    Compression::Gzip,
    Compression::Snappy,
];

/// Whether this is one of the reserved ids that no client can have: zero, and the id of Kafka's metadata topic.
fn is_reserved(instance: Uuid) -> bool {
    u128::from_be_bytes(instance.0) <= 1
}

fn reporter<'a>(clients: &'a OldClients, caller: &'a Caller, instance: Uuid) -> Reporter<'a> {
    Reporter {
        connection: caller.id.connection,
        peer: caller.connection.peer,
        client_id: caller.client_id.as_deref().unwrap_or_default(),
        software: clients.software(caller.id.connection),
        instance,
    }
}

/// Handles GetTelemetrySubscriptions.
pub(crate) fn subscribe(
    cx: &mut Context,
    telemetry: &mut Telemetry,
    clients: &OldClients,
    caller: &Caller,
    request: &GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let instance = match is_reserved(request.client_instance_id) {
        true => random::uuid(&mut cx.random),
        false => request.client_instance_id,
    };
    match telemetry.call(cx, &reporter(clients, caller, instance)) {
        Ok(wanted) => GetTelemetrySubscriptionsResponse {
            client_instance_id: instance,
            subscription_id: wanted.id,
            accepted_compression_types: COMPRESSIONS.map(|codec| codec.id().cast_signed()).into(),
            push_interval_ms: wanted.interval_ms.cast_signed(),
            telemetry_max_bytes: i32::try_from(cx.config.telemetry_max_bytes).unwrap_or(i32::MAX),
            // Prometheus expects sums since the client's start.
            delta_temporality: false,
            requested_metrics: wanted.metrics,
            ..GetTelemetrySubscriptionsResponse::default()
        },
        Err(error_code) => GetTelemetrySubscriptionsResponse {
            error_code,
            ..GetTelemetrySubscriptionsResponse::default()
        },
    }
}

fn respond<T>(error_code: ErrorCode) -> NextAction<T> {
    NextAction::respond(PushTelemetryResponse {
        error_code,
        ..PushTelemetryResponse::default()
    })
}

/// Handles PushTelemetry. A job reads the report if its values are to be kept.
pub(crate) fn push(
    cx: &mut Context,
    telemetry: &mut Telemetry,
    clients: &OldClients,
    caller: &Caller,
    request: PushTelemetryRequest,
) -> NextAction<()> {
    let instance = request.client_instance_id;
    if is_reserved(instance) {
        return respond(ErrorCode::INVALID_REQUEST);
    }
    let reporter = reporter(clients, caller, instance);
    let is_kept = match telemetry.report(cx, &reporter, request.subscription_id, request.terminating) {
        Ok(is_kept) => is_kept,
        Err(code) => return respond(code),
    };
    let id = u8::try_from(request.compression_type).ok();
    let Some(compression) = id.and_then(Compression::from_id) else {
        telemetry.allow_request(caller.id.connection);
        return respond(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
    };
    let bytes_max = cx.config.telemetry_max_bytes;
    if request.metrics.len() > bytes_max {
        return respond(ErrorCode::TELEMETRY_TOO_LARGE);
    }
    if !is_kept || request.metrics.is_empty() {
        return respond(ErrorCode::NONE);
    }
    cx.job(Job::ReadReport(ReadReport {
        id: caller.id,
        compression,
        metrics: request.metrics,
        bytes_max,
    }));
    NextAction::Wait(())
}

/// Builds the response after a job has read a report, or failed to.
pub(crate) fn pushed(
    cx: &Context,
    telemetry: &mut Telemetry,
    caller: &Caller,
    done: ReportDone,
) -> PushTelemetryResponse {
    let error_code = match done.samples {
        Ok(samples) => {
            let client_id = caller.client_id.as_ref().map(klamm_protocol::Str::detached);
            telemetry.keep(
                cx.now.elapsed_ms,
                caller.id.connection,
                client_id.unwrap_or_default(),
                samples,
            );
            ErrorCode::NONE
        }
        Err(code) => code,
    };
    PushTelemetryResponse {
        error_code,
        ..PushTelemetryResponse::default()
    }
}
