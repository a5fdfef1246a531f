//! Computes the steps that take a cluster from its observed state to its declared state. The plan is empty
//! when the two agree.
//!
//! This module does no I/O and keeps no state. So the order of events, failed steps and restarts of the
//! operator do not affect its result.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::addresses::written;
use crate::authorities::Authority;
use crate::declared::{DesiredState, Exposure, Login};
use crate::handover::{self, HandoverStage, REQUESTED_STAGE};
use crate::layout::{ClusterLayout, running};
use crate::object::{CLUSTER, Kind, Object, ObjectId, PAUSED};
use crate::plan::{Context, ObservedState, Plan, Step};
use crate::secrets::SecretGenerator;
use crate::status::{NO_AUTHENTICATION, Readiness, Warning};
use crate::{
    accepted, bridge, certificates, cluster_problems, connect, connectors, disks, evictions, fields, health,
    hikube, login, mirror, names, new_brokers, racks, refusals, restarts, routes, storage, topics, users,
};

/// Plans the steps for the cluster of this name. `image` is its brokers' container image.
pub fn reconcile(
    context: &Context,
    observed: &ObservedState,
    name: &str,
    image: &str,
    generator: &mut dyn SecretGenerator,
) -> Plan {
    let mut plan = Plan::default();
    let named =
        |kind| move |object: &&Object| object.id.kind == kind && object.cluster().as_deref() == Some(name);
    if let Some(kafka) = observed.of(Kind::HikubeKafka).find(named(Kind::HikubeKafka))
        && !kafka.is_leaving()
    {
        hikube(&mut plan, observed, kafka);
    }
    let kafka = observed
        .of(Kind::Kafka)
        .find(named(Kind::Kafka))
        .filter(|kafka| !kafka.is_leaving());
    let stage = kafka.and_then(|kafka| handover::stage(observed, kafka));
    let mut last_good = None;
    let brokers = kafka.map(|kafka| {
        if let Some(stage) = stage {
            handover::record(&mut plan, observed, &kafka.id, stage);
            mirror::clear(&mut plan, observed, &kafka.id, stage);
        }
        if stage == Some(HandoverStage::Untouched) {
            let advice = format!(
                "Strimzi has run this cluster. To hand it over, set the annotation {REQUESTED_STAGE} to mirror"
            );
            plan.leave(observed, kafka, "LeftToStrimzi", &advice);
            return BTreeSet::new();
        }
        if stage == Some(HandoverStage::Withdrawn) {
            withdrawn(&mut plan, observed, kafka);
            return BTreeSet::new();
        }
        let first_step = plan.steps.len();
        let ready = match cluster(&mut plan, context, observed, kafka, image, generator) {
            Ok(layout) => {
                routes::plan(&mut plan, observed, &layout);
                return layout.brokers;
            }
            Err(ready) => ready,
        };
        last_good = accepted::restored(observed);
        if let Some(restored) = &last_good {
            plan.steps.truncate(first_step);
            keep_running(&mut plan, context, restored, &kafka.id, image, generator);
        }
        for object in observed.of(Kind::NodePool).chain([kafka]) {
            plan.tell(observed, object, ready.clone(), &[], Value::Null);
        }
        observed.pools().flat_map(Object::ordinals).collect()
    });
    let observed = last_good.as_ref().unwrap_or(observed);
    // Strimzi's topic and user operators serve these objects, and a topic that was created here could be no mirror.
    let belongs_to_strimzi = match kafka {
        Some(_) => stage.is_some_and(|stage| stage != HandoverStage::Done),
        None => handover::runs(observed, "Kafka"),
    };
    if !belongs_to_strimzi {
        topics::plan(&mut plan, observed, brokers.as_ref());
        users::plan(&mut plan, observed, kafka.map(|_| name), generator);
    }
    for connect in observed.of(Kind::Connect).filter(|connect| !connect.is_leaving()) {
        connect::plan(&mut plan, context, observed, connect, image);
    }
    for bridge in observed.of(Kind::Bridge).filter(|bridge| !bridge.is_leaving()) {
        bridge::plan(&mut plan, context, observed, bridge, image);
    }
    if !handover::holds_connect(observed)
        && (!belongs_to_strimzi || observed.of(Kind::Connect).next().is_some())
    {
        connectors::plan(&mut plan, context, observed);
    }
    plan
}

/// Plans a cluster by its `restored` specs. The status is about the refused ones, so it is left out.
fn keep_running(
    plan: &mut Plan,
    context: &Context,
    restored: &ObservedState,
    kafka: &ObjectId,
    image: &str,
    generator: &mut dyn SecretGenerator,
) {
    let mut own = Plan::default();
    // If these specs fail too, for example without one of their Secrets, the steps up to there renew the certificates.
    let layout = cluster(
        &mut own,
        context,
        restored,
        &restored.objects[kafka],
        image,
        generator,
    );
    own.steps
        .retain(|(_, step)| !matches!(step, Step::Status(_) | Step::Event(_)));
    plan.steps.append(&mut own.steps);
    if let Ok(layout) = layout {
        routes::plan(plan, restored, &layout);
    }
}

/// Reports the status of a cluster that has gone back to Strimzi after the switch had begun.
fn withdrawn(plan: &mut Plan, observed: &ObservedState, kafka: &Object) {
    let name = &kafka.id.name;
    let advice = match handover::stays(observed) {
        true => format!(
            "the switch was taken back, so the copies may be outdated. If Strimzi's brokers have all records, delete \
             the copies to begin again: kubectl delete statefulsets,pvc -l {CLUSTER}={name},strimzi.io/name={}-kafka",
            handover::stem(observed, name)
        ),
        false => format!(
            "the switch was taken back, but Strimzi's pods are gone, so the copies may be all that is left. To go \
             on with them as they are, set {REQUESTED_STAGE} to skip-copy"
        ),
    };
    // The status must not keep an advice to delete something. Without the annotation, Strimzi may write it again.
    let is_ours = kafka.annotation(REQUESTED_STAGE).is_some()
        || matches!(kafka.readiness()["reason"].as_str(), Some("Copied" | "Withdrawn"));
    match is_ours {
        true => plan.tell(
            observed,
            kafka,
            Readiness::Handover("Withdrawn", advice),
            &[],
            Value::Null,
        ),
        false => plan.leave(observed, kafka, "Withdrawn", &advice),
    }
}

/// Plans the objects that Hikube's `Kafka` expands to.
fn hikube(plan: &mut Plan, observed: &ObservedState, kafka: &Object) {
    let made = match refusals::refusal(observed, kafka).map_or_else(|| hikube::expand(kafka), Err) {
        Ok(made) => made,
        Err(problem) => return plan.tell(observed, kafka, Readiness::No(problem), &[], Value::Null),
    };
    let mut desired = BTreeSet::new();
    let mut waits_for = None;
    let mut warnings = Vec::new();
    for json in made {
        let kind = if json["kind"] == "Kafka" {
            Kind::Kafka
        } else {
            Kind::Topic
        };
        let Some(object) = Object::new(kind, json) else {
            continue;
        };
        let existing = observed.objects.get(&object.id);
        let conditions = existing
            .map(|existing| &existing.json["status"]["conditions"])
            .and_then(Value::as_array);
        let conditions: Vec<&Value> = conditions.into_iter().flatten().collect();
        let reported = |kind: &'static str| conditions.iter().filter(move |each| each["type"] == kind);
        warnings.extend(reported("Warning").filter_map(|each| Warning::deserialize(*each).ok()));
        if !reported("Ready")
            .chain(reported("Unmanaged"))
            .any(|ready| ready["status"] == "True")
        {
            let why = reported("Ready")
                .find_map(|ready| ready["message"].as_str())
                .unwrap_or("it is being made");
            waits_for.get_or_insert_with(|| format!("{}: {why}", object.id));
        }
        desired.insert(object.id.clone());
        // Until its status reflects the current generation, its conditions describe the previous declaration.
        let is_observed = existing
            .is_some_and(|existing| existing.json["status"]["observedGeneration"] == existing.generation());
        let id = object.id.clone();
        if !(plan.want(observed, &kafka.id, object) && is_observed) {
            waits_for.get_or_insert_with(|| format!("{id}: it is being changed"));
        }
    }
    observed.remove_others(plan, kafka, &[Kind::Kafka, Kind::Topic], &desired);
    // A topic that has left the list stays if the cluster refuses to delete it.
    let is_dropped = |topic: &&Object| {
        topic.json["metadata"]["ownerReferences"][0]["uid"] == kafka.json["metadata"]["uid"]
            && !desired.contains(&topic.id)
    };
    if let Some(topic) = observed.of(Kind::Topic).find(is_dropped) {
        let why = topic.readiness()["message"].as_str();
        waits_for.get_or_insert_with(|| format!("{}: {}", topic.id, why.unwrap_or("it is being deleted")));
    }
    let ready = waits_for.map_or(Readiness::Yes, Readiness::Soon);
    plan.tell(
        observed,
        kafka,
        ready,
        &warnings,
        json!({ "version": env!("CARGO_PKG_VERSION") }),
    );
}

/// Plans the objects and the status of a cluster.
///
/// # Errors
/// The status of a cluster that is left as it is.
fn cluster<'a>(
    plan: &mut Plan,
    context: &'a Context,
    observed: &ObservedState,
    kafka: &'a Object,
    image: &'a str,
    generator: &mut dyn SecretGenerator,
) -> Result<ClusterLayout<'a>, Readiness> {
    // A pod that starts again needs its rack, also while all changes are held up.
    let without_rack = racks::plan(plan, context, observed, &kafka.id);
    // Kubernetes drains its nodes then, too.
    let stateful_sets: Vec<&Object> = observed.pools().collect();
    for budget in observed.of(Kind::Budget).filter(|budget| budget.is_of_brokers()) {
        evictions::plan(plan, context, observed, budget, &stateful_sets);
    }
    if kafka.is_marked(PAUSED) {
        return Err(Readiness::Paused);
    }
    let pools: Vec<&Object> = observed
        .of(Kind::NodePool)
        .filter(|pool| !pool.is_leaving())
        .collect();
    let refusal = check_fields(observed, kafka, &pools).map_err(Readiness::No)?;
    let laid_out = DesiredState::read(kafka, &pools).and_then(|mut declared| {
        let is_new = |pool| running(observed, kafka, pool).is_none();
        if let Some(refusal) = refusal.clone().filter(|_| declared.pools.iter().any(is_new)) {
            return Err(refusal);
        }
        check_pools(observed, &declared)?;
        let secret_files = login::copy_secrets(observed, kafka, &mut declared.settings);
        let layout = ClusterLayout::new(plan, context, observed, kafka, declared, image)?;
        if let Some(refusal) = layout
            .refusal
            .clone()
            .filter(|_| accepted::restored(observed).is_some())
        {
            return Err(refusal);
        }
        let checked =
            names::check_cluster(&layout).and_then(|()| Ok((layout.stateful_sets(observed)?, secret_files?)));
        // The certificates of brokers that run must not expire while a change is refused.
        if let (Err(problem), None) = (&checked, observed.pools().next()) {
            return Err(problem.clone());
        }
        let has_certificates = certificates::plan(plan, observed, &layout, generator)?;
        let (stateful_sets, secret_files) = checked?;
        let has_login = login::plan(plan, observed, &layout, secret_files, generator);
        let waits_for = objects(
            plan,
            observed,
            &layout,
            stateful_sets,
            has_certificates && has_login,
        );
        let ready = match (waits_for, layout.stage) {
            (Some(what), _) => Readiness::Soon(what),
            (None, Some(stage)) if layout.is_beside_strimzi() => {
                mirror::plan(plan, observed, &layout, stage, generator)
            }
            (None, _) => routes::unready_reason(observed, &layout).map_or(Readiness::Yes, Readiness::Soon),
        };
        let ready = refusal
            .or_else(|| {
                observed
                    .of(Kind::Pod)
                    .find_map(|pod| Some(format!("{}: {}", pod.id, fields::refusal(pod)?)))
            })
            .or(layout.refusal.clone())
            .or(without_rack)
            .or_else(|| certificates::expiry(observed, &layout, generator))
            .or_else(|| cluster_problems::refused_certificate(context))
            .map_or(ready, Readiness::No);
        Ok((layout, ready))
    });
    let (layout, ready) = laid_out.map_err(Readiness::No)?;
    let mut warnings = warnings(&layout.declared);
    warnings.extend(storage::warning(observed, kafka));
    warnings.extend(disk_warnings(observed, &layout));
    warnings.extend(
        racks::voter_rack_warning(observed, &layout).map(|message| Warning {
            reason: "ControllersShareRack".to_owned(),
            message,
        }),
    );
    warnings.extend(cluster_problems::warnings(
        context,
        kafka,
        &ready,
        observed.now_ms,
    ));
    if layout.is_beside_strimzi() {
        // The rest of the status stays: Strimzi needs it if the user goes back.
        plan.tell(observed, kafka, ready, &warnings, Value::Null);
        return Ok(layout);
    }
    let named: Value = pools.iter().map(|pool| json!({ "name": pool.id.name })).collect();
    let mut more = json!({
        "listeners": listeners(observed, &layout),
        "kafkaNodePools": (!pools.is_empty()).then_some(named),
        "kafkaMetadataState": "KRaft",
        "operatorLastSuccessfulVersion": env!("CARGO_PKG_VERSION"),
    });
    if let Some(reported) = &observed.inside {
        more["clusterId"] = json!(reported.cluster_id);
    }
    plan.tell(observed, kafka, ready, &warnings, more);
    for pool in pools {
        let nodes = layout.nodes.iter().filter(|node| node.pool == pool.id.name);
        let ids: Vec<i32> = nodes.map(|node| node.id).collect();
        let mut more = json!({
            "nodeIds": ids,
            "replicas": ids.len(),
            "roles": pool.json["spec"]["roles"],
            "labelSelector": format!("{CLUSTER}={},strimzi.io/pool-name={}", kafka.id.name, pool.id.name),
        });
        if let Some(reported) = &observed.inside {
            more["clusterId"] = json!(reported.cluster_id);
        }
        plan.tell(observed, pool, pool_readiness(observed, &layout, pool), &[], more);
    }
    Ok(layout)
}

/// A `KafkaNodePool` is ready when its own pods are.
fn pool_readiness(observed: &ObservedState, layout: &ClusterLayout, pool: &Object) -> Readiness {
    let name = &pool.id.name;
    let declared = layout.declared.pools.iter().find(|each| each.name == *name);
    let reason = match declared.and_then(|declared| running(observed, layout.kafka, declared)) {
        Some(set) => health::unready_reason(layout.context, observed, &set.id),
        None if layout.nodes.iter().any(|node| node.pool == *name) => {
            Some("its pods are being made".to_owned())
        }
        None => None,
    };
    reason.map_or(Readiness::Yes, Readiness::Soon)
}

/// The first refusal in a `Kafka` or its pools, if their specs have been accepted before. That is the case when a user
/// takes back a refused edit of a cluster that runs with an unknown field.
///
/// # Errors
/// The refusal of specs that are new, or that may have lost a field on their way.
fn check_fields(
    observed: &ObservedState,
    kafka: &Object,
    pools: &[&Object],
) -> Result<Option<String>, String> {
    let refusal = |object: &Object| Some(format!("{}: {}", object.id, refusals::refusal(observed, object)?));
    match pools.iter().copied().chain([kafka]).find_map(refusal) {
        Some(refusal) if !accepted::is_current(observed, kafka) => Err(refusal),
        refusal => accepted::check_protection(observed, kafka).map(|()| refusal),
    }
}

/// The warnings of a cluster. Listeners that are open to the outside come first.
fn warnings(declared: &DesiredState) -> Vec<Warning> {
    let open = declared.listeners.iter().filter(|each| each.login == Login::None);
    let open = open.filter_map(|listener| {
        let door = match listener.exposure {
            Exposure::LoadBalancer => "load balancers",
            Exposure::NodePort => "node ports",
            _ if listener.is_routed() => "Gateway",
            Exposure::Internal | Exposure::ClusterIp => return None,
        };
        let rights = match declared.authorization {
            Some(_) => "has the rights of User:ANONYMOUS",
            None => "can read, write and delete every topic",
        };
        let name = &listener.name;
        Some(Warning {
            reason: NO_AUTHENTICATION.to_owned(),
            message: format!(
                "listener {name} asks for no login: any client that reaches its {door} {rights}"
            ),
        })
    });
    open.chain(declared.warnings.iter().cloned().map(Warning::not_applied))
        .collect()
}

/// A warning for each pool that has a broker whose disk is not as declared.
fn disk_warnings(observed: &ObservedState, layout: &ClusterLayout) -> Vec<Warning> {
    let mut disks = disks::of(observed, layout.name());
    disks.retain(|disk| layout.brokers.contains(&disk.node));
    let mismatches = layout.declared.pools.iter().filter_map(|pool| {
        let mut own = disks.iter().filter(|disk| disk.pool == pool.name);
        own.find_map(|disk| disk.mismatch(disk.declared(&layout.pool_volumes[&pool.name])?))
    });
    let warning = |message| Warning {
        reason: "DiskNotAsDeclared".to_owned(),
        message,
    };
    mismatches.map(warning).collect()
}

/// Refuses a cluster that has brokers of a pool that is gone. They would lose their settings.
fn check_pools(observed: &ObservedState, declared: &DesiredState) -> Result<(), String> {
    let running = observed
        .of(Kind::StatefulSet)
        .filter(|pods| pods.json["spec"]["replicas"] != 0);
    let mut names = running
        .filter_map(|pods| pods.json["spec"]["selector"]["matchLabels"]["strimzi.io/pool-name"].as_str());
    match names.find(|name| declared.pools.iter().all(|pool| pool.name != *name)) {
        Some(name) => Err(format!(
            "pool {name} still has brokers: declare it with replicas: 0, and delete it once they are gone"
        )),
        None => Ok(()),
    }
}

/// Plans the objects of a cluster, each after those that it depends on. Returns the reason why the cluster is
/// not ready yet, if any.
fn objects(
    plan: &mut Plan,
    observed: &ObservedState,
    layout: &ClusterLayout,
    stateful_sets: Vec<Object>,
    has_secrets: bool,
) -> Option<String> {
    let owner_id = &layout.kafka.id;
    let mut desired = BTreeSet::new();
    let mut taken_over = None;
    for object in layout.supporting_objects(observed) {
        let id = object.id.clone();
        desired.insert(id.clone());
        match layout.stage {
            Some(HandoverStage::Done) => {
                if !plan.apply_or_adopt(observed, owner_id, object) {
                    taken_over = Some(format!("{id} is being changed"));
                }
            }
            Some(_) if observed.objects.get(&id).is_some_and(Object::is_foreign) => {}
            _ => _ = plan.want(observed, owner_id, object),
        }
    }
    observed.remove_others(plan, layout.kafka, &[Kind::Service], &desired);
    layout.plan_disks(plan, observed);
    if let Some(pending) = layout
        .endpoints()
        .find(|endpoint| endpoint.address(observed).is_none())
    {
        return Some(format!("Service {} has no address yet", pending.name()));
    }
    // A broker that restarted sooner would keep its old settings.
    let has_settings = layout
        .settings(observed)
        .is_some_and(|settings| plan.want(observed, owner_id, settings));
    if !(has_settings && has_secrets) {
        return Some("the settings and certificates of the brokers are being written".to_owned());
    }
    let (mut changing, mut unready_reason) = (None, None);
    for mut pods in stateful_sets {
        new_brokers::annotate(observed, layout.kafka, &mut pods);
        let id = pods.id.clone();
        desired.insert(id.clone());
        let existing = observed.objects.get(&id);
        if !(existing.is_none_or(|existing| restarts::take_over(plan, owner_id, existing))
            && plan.want(observed, owner_id, pods))
        {
            changing = Some(format!("{} is being changed", id.name));
        }
        unready_reason = unready_reason.or_else(|| health::unready_reason(layout.context, observed, &id));
    }
    let restarting = changing.or_else(|| {
        let pools: Vec<&Object> = observed.pools().collect();
        restarts::plan(
            plan,
            layout.context,
            observed,
            owner_id,
            &pools,
            behind(observed, layout).as_ref(),
        )
    });
    if layout.growing_alone(observed).is_some() {
        return Some("the first broker restarts before others join it".to_owned());
    }
    // These have no pods: see `check_pools`.
    observed.remove_others(plan, layout.kafka, &[Kind::StatefulSet], &desired);
    restarting
        .or(unready_reason)
        .or(taken_over)
        .or(layout.waits_for.clone())
        .or_else(|| new_brokers::plan(plan, observed, layout.kafka))
}

/// The brokers that the cluster reports as not in sync, or as gone; `None` if it does not respond.
fn behind(observed: &ObservedState, layout: &ClusterLayout) -> Option<BTreeSet<i32>> {
    let alive = &observed.inside.as_ref()?.placement.brokers;
    let gone = layout
        .nodes
        .iter()
        .map(|node| node.id)
        .filter(|id| !alive.contains_key(id));
    Some(gone.chain(layout.context.behind.iter().copied()).collect())
}

/// `status.listeners`: the bootstrap addresses, and the certificates that clients must trust.
fn listeners(observed: &ObservedState, layout: &ClusterLayout) -> Value {
    let authority = Authority::of(observed, "cluster");
    let listeners = layout.declared.listeners.iter().map(|listener| {
        let addresses = layout.endpoint(listener, None).addresses(observed);
        let listed: Value = addresses
            .iter()
            .map(|(host, port)| json!({ "host": host, "port": port }))
            .collect();
        let servers: Vec<String> = addresses.iter().map(written).collect();
        let mut reported =
            json!({ "name": listener.name, "addresses": listed, "bootstrapServers": servers.join(",") });
        if let (true, Some(authority)) = (listener.tls, &authority) {
            let own = certificates::own(observed, layout, listener).map(|(pair, _)| pair.certificate);
            reported["certificates"] = json!([own.as_ref().unwrap_or(&authority.trusted)]);
        }
        reported
    });
    listeners.collect()
}
