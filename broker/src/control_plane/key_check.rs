//! Holds an AlterConfigs that changes this broker's TLS until a job has read the keys that it names.

use std::sync::Arc;

use super::requests::PendingState;
use crate::api::alter_configs::{self, KeyChange};
use crate::codec::{Request, Response};
use crate::config::BrokerConfig;
use crate::config::providers::ConfigProviders;
use crate::connection::Caller;
use crate::control_plane::ControlPlane;
use crate::job::Job;

/// Reads the keys that these listeners would have with these settings, and returns why they cannot be used. It blocks.
pub(crate) type KeyCheck = Arc<dyn Fn(&BrokerConfig, &[String]) -> Result<(), String> + Send + Sync>;

impl ControlPlane {
    /// Sets the check of new keys. A driver without TLS, such as the simulator, has none.
    pub(crate) fn set_key_check(&mut self, check: KeyCheck) {
        self.key_check = Some(check);
    }

    /// Takes over the keys that config providers have given.
    pub(crate) fn adopt_providers(&mut self, providers: ConfigProviders) {
        self.cx.config = Arc::new(self.cx.config.with_providers(providers));
    }

    /// Returns the request without the keys of other brokers, unless it has to wait for the check.
    pub(super) fn check_keys(&mut self, caller: Caller, mut request: Request) -> Option<(Caller, Request)> {
        while let Some(other) = alter_configs::keys_of_other(&self.cx, &request) {
            let authorization = alter_configs::refuse_other(&self.cx, other, request);
            request = self.pass(&caller, authorization)?;
        }
        let change = alter_configs::key_change(&self.cx, &request);
        let Some((KeyChange { config, listeners }, check)) = change.zip(self.key_check.clone()) else {
            return Some((caller, request));
        };
        let run = move || alter_configs::key_verdict(check(&config, &listeners));
        self.cx.job(Job::List(caller.id, Box::new(run)));
        let waiting = PendingState::Keys(Box::new(request));
        self.requests.waiting.insert(caller.id, (caller, waiting));
        None
    }

    /// The request without this broker's resource, if the job has refused the keys.
    pub(super) fn apply_key_verdict(
        &mut self,
        caller: &Caller,
        request: Request,
        verdict: Response,
    ) -> Option<Request> {
        let authorization = alter_configs::apply_key_verdict(&self.cx, request, verdict);
        self.pass(caller, authorization)
    }
}
