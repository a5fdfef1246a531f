//! The `TLSRoute`s of the Gateway API for listeners of the type `tlsroute`: one for each of the listener's Services.

use serde_json::json;

use crate::addresses::Endpoint;
use crate::layout::ClusterLayout;
use crate::object::{Kind, MANAGED_BY, OPERATOR, Object, ObjectId};
use crate::plan::{ObservedState, Plan, Step};

/// Gives a cluster its routes, and no others.
pub(crate) fn plan(plan: &mut Plan, observed: &ObservedState, layout: &ClusterLayout) {
    // Strimzi's routes have the same names, and serve the clients until the switch.
    if layout.context.routes_error.is_some() || layout.is_beside_strimzi() {
        return;
    }
    let kafka = &layout.kafka.id;
    let desired = Vec::from_iter(layout.endpoints().filter_map(|endpoint| route(layout, &endpoint)));
    for existing in observed.of(Kind::TlsRoute) {
        if desired.iter().all(|route| route.id != existing.id) {
            plan.add(kafka, Step::Delete(existing.id.clone()));
        }
    }
    for route in desired {
        if observed.objects.get(&route.id).is_some_and(Object::is_foreign) {
            // An apply would leave Strimzi's owner, beside which there can be no second controller.
            let owners = &route.json["metadata"]["ownerReferences"];
            let adoption =
                json!({ "metadata": { "ownerReferences": owners, "labels": { MANAGED_BY: OPERATOR } } });
            plan.add(kafka, Step::Patch(route.id.clone(), adoption));
        }
        plan.want(observed, kafka, route);
    }
}

/// Why clients cannot use a route yet, if that is so.
pub(crate) fn unready_reason(observed: &ObservedState, layout: &ClusterLayout) -> Option<String> {
    let mut routed = layout
        .endpoints()
        .filter(|endpoint| endpoint.listener.is_routed());
    routed.find_map(|endpoint| {
        let name = endpoint.name();
        if let Some(problem) = &layout.context.routes_error {
            return Some(format!("listener {}: {problem}", endpoint.listener.name));
        }
        let id = ObjectId::new(Kind::TlsRoute, &layout.kafka.id.namespace, &name);
        let route = observed.objects.get(&id).filter(|route| !route.is_foreign());
        let parents = route.and_then(|route| route.json["status"]["parents"].as_array());
        let Some(parents) = parents.filter(|parents| !parents.is_empty()) else {
            return Some(format!("no Gateway has accepted the TLSRoute {name} yet"));
        };
        let mut conditions = parents
            .iter()
            .filter_map(|parent| parent["conditions"].as_array())
            .flatten();
        let refusal = conditions.find(|each| each["type"] == "Accepted" && each["status"] == "False")?;
        let why = refusal["message"].as_str().unwrap_or_default();
        Some(format!("a Gateway refuses the TLSRoute {name}: {why}"))
    })
}

fn route(layout: &ClusterLayout, endpoint: &Endpoint) -> Option<Object> {
    let (listener, overrides) = (endpoint.listener, endpoint.overrides());
    let host = overrides.host.filter(|_| listener.is_routed())?;
    let template = match endpoint.node {
        Some(node) => &layout.pool_templates[&node.pool].per_pod_route,
        None => &layout.template.external_bootstrap_route,
    };
    let route = json!({
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "TLSRoute",
        "metadata": overrides.metadata.onto(template.metadata.onto(layout.metadata(&endpoint.name()))),
        "spec": {
            "parentRefs": listener.configuration.parent_refs,
            "hostnames": [host],
            "rules": [{ "backendRefs": [{ "name": endpoint.name(), "port": listener.port }] }],
        },
    });
    Object::new(Kind::TlsRoute, route)
}
