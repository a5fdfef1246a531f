//! Restarts the brokers of one StatefulSet that the operator did not make, by the rule of `restarts`. The Helm chart
//! runs this beside its brokers. It has no login to them, so it goes by their readiness probes alone.

use std::collections::BTreeSet;
use std::time::Duration;

use super::hands::{Hands, built_in};
use super::now_ms;
use crate::object::{Id, Kind};
use crate::plan::{Plan, Sight};
use crate::restarts;

/// The pause between two looks at the StatefulSet.
const PAUSE: Duration = Duration::from_secs(2);

/// Works until the process ends. Without a `namespace`, it takes that of its pod or of the kubeconfig.
///
/// # Errors
/// When the API server cannot be found, or its settings are invalid.
pub async fn keep_restarting(stateful_set: &str, namespace: Option<&str>) -> Result<(), String> {
    let client = kube::Client::try_default()
        .await
        .map_err(|error| error.to_string())?;
    let id = Id::new(
        Kind::StatefulSet,
        namespace.unwrap_or(client.default_namespace()),
        stateful_set,
    );
    let resources = [Kind::StatefulSet, Kind::Pod].map(|kind| (kind, built_in(kind)));
    let hands = Hands::new(client, resources.into());
    let mut told = None;
    loop {
        let state = round(&hands, &id).await.unwrap_or_else(Some);
        if state != told {
            tracing::info!(
                "operator: {id}: {}",
                state.as_deref().unwrap_or("no restart is due")
            );
            told = state;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Looks, plans and executes once. Returns the reason why restarts are not finished, if any.
async fn round(hands: &Hands, id: &Id) -> Result<Option<String>, String> {
    let pool = hands.get(id).await?.ok_or("it does not exist")?;
    let (mut plan, mut state) = (Plan::default(), None);
    if restarts::take_over(&mut plan, id, &pool) {
        let labels = pool.json["spec"]["selector"]["matchLabels"]
            .as_object()
            .into_iter()
            .flatten();
        let labels: Vec<String> = labels
            .map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default()))
            .collect();
        let sight = Sight {
            objects: hands.pods(&id.namespace, &labels.join(",")).await?,
            now_ms: now_ms(),
            ..Sight::default()
        };
        state = restarts::plan(&mut plan, &sight, id, &[&pool], Some(&BTreeSet::new()));
    }
    for (behalf, step) in plan.steps {
        hands.take(&behalf, step, |_| true).await?;
    }
    Ok(state)
}
