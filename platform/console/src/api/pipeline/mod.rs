//! The pipeline as a graph: connectors, queries and groups, with the topics that they read and write.
//!
//! Each part is asked with the visitor's rights, so the graph has only what the other routes would show. A part that
//! cannot be asked leaves a [`Gap`], and the rest is still returned. The page chooses which nodes to draw, and asks
//! [`rates`] only for those. It also adds the Iceberg tables, which the binary reports.

pub(crate) mod accounts;
mod connectors;
mod graph;
mod queries;
pub(crate) mod rates;
mod readers;

use std::time::Duration;

use axum::extract::{Json, State};
use axum::http::StatusCode;
use axum::{Extension, Router};
use tokio::time::timeout;

use self::graph::{Gap, GapReason, Graph, PipelineJson, PipelinePart};
use super::markers::MarkerCache;
use super::state::ApiState;
use crate::access::Visitor;
use crate::failure::ApiError;

/// How long Connect and SQL may take to respond.
const SERVICE_TIME_LIMIT: Duration = Duration::from_secs(10);

pub(crate) async fn show(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Extension(markers): Extension<MarkerCache>,
    Extension(admin_routes): Extension<accounts::AdminRoutes>,
) -> Result<Json<PipelineJson>, ApiError> {
    let (connect, sql) = (shared.parts.connect.as_ref(), shared.parts.sql.as_ref());
    let (connectors, queries, mut groups, accounts) = tokio::join!(
        call_service(
            &visitor,
            PipelinePart::Connect,
            connect,
            connectors::list(connect)
        ),
        call_service(&visitor, PipelinePart::Sql, sql, queries::list(sql)),
        readers::list(&visitor, &markers),
        accounts::list(&visitor, &admin_routes),
    );
    // The topics come last, so that none is missing that a connector or a query has just created.
    let mut graph = Graph::new(&visitor.admin.topics().await?);
    match connectors {
        Ok(connectors) => connectors::add(&mut graph, &connectors, &mut groups),
        Err(gap) => graph.add_gap(gap),
    }
    match queries {
        Ok(queries) => queries::add(&mut graph, &queries, &mut groups),
        Err(gap) => graph.add_gap(gap),
    }
    groups.add_rest(&mut graph);
    accounts::add(&mut graph, &accounts);
    Ok(Json(graph.into_json()))
}

/// The response of Connect or SQL, or why there is none.
async fn call_service<T>(
    visitor: &Visitor,
    part: PipelinePart,
    service: Option<&Router>,
    request: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, Gap> {
    if service.is_none() {
        return Err(Gap::new(part, GapReason::Off));
    }
    let failed = |error: ApiError| match error.status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Gap::new(part, GapReason::Forbidden),
        _ => Gap::failed(part, error.message),
    };
    visitor.may_use_services(false).map_err(failed)?;
    match timeout(SERVICE_TIME_LIMIT, request).await {
        Ok(response) => response.map_err(failed),
        Err(_) => Err(Gap::new(part, GapReason::Failed)),
    }
}
