//! The state that all handlers share.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::routing::{MethodRouter, any};
use klamm_http::Account;
use klamm_registry::Schemas;
use tokio::sync::Semaphore;
use tower::ServiceExt;

use crate::access::Visitor;
use crate::config::Parts;

/// State shared by all requests.
#[derive(Clone)]
pub(crate) struct ApiState {
    /// Limits the requests that read records.
    pub readers: Arc<Semaphore>,
    pub schemas: Option<Schemas>,
    pub parts: Parts,
}

impl ApiState {
    fn for_account(mut self, account: &Account) -> ApiState {
        self.schemas = self.schemas.map(|schemas| schemas.for_account(account.clone()));
        for part in [&mut self.parts.connect, &mut self.parts.sql]
            .into_iter()
            .flatten()
        {
            *part = Router::new()
                .fallback_service(part.clone())
                .layer(Extension(account.clone()));
        }
        self
    }
}

/// Gives handlers the schemas and the parts with the rights of their visitor, so that none can forget them.
pub(crate) fn for_visitor(methods: MethodRouter<ApiState>) -> MethodRouter<ApiState> {
    any(move |State(shared): State<ApiState>, request: Request| {
        let visitor = request.extensions().get::<Visitor>();
        let shared = match visitor.and_then(|visitor| visitor.account.as_ref()) {
            Some(account) => shared.for_account(account),
            None => shared,
        };
        methods.with_state::<()>(shared).oneshot(request)
    })
}
