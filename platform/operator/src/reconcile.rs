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
use crate::declared::{Declared, Exposure, Login};
use crate::layout::Layout;
use crate::object::{Kind, Object};
use crate::plan::{Plan, Sight, Step};
use crate::secrets::Mint;
use crate::status::{NO_AUTHENTICATION, Ready, Warning};
use crate::{certificates, connect, connectors, hikube, pods, topics, users};

/// Plans the steps for the cluster of this name. `image` is its brokers' container image.
pub fn reconcile(sight: &Sight, name: &str, image: &str, mint: &mut dyn Mint) -> Plan {
    let mut plan = Plan::default();
    let named =
        |kind| move |object: &&Object| object.id.kind == kind && object.cluster().as_deref() == Some(name);
    if let Some(kafka) = sight.of(Kind::HikubeKafka).find(named(Kind::HikubeKafka))
        && !kafka.is_leaving()
    {
        hikube(&mut plan, sight, kafka);
    }
    let kafka = sight
        .of(Kind::Kafka)
        .find(named(Kind::Kafka))
        .filter(|kafka| !kafka.is_leaving());
    let brokers = kafka.map(|kafka| cluster(&mut plan, sight, kafka, image, mint));
    topics::plan(&mut plan, sight, brokers.as_ref());
    users::plan(&mut plan, sight, kafka.map(|_| name), mint);
    for connect in sight.of(Kind::Connect).filter(|connect| !connect.is_leaving()) {
        connect::plan(&mut plan, sight, connect, image);
    }
    connectors::plan(&mut plan, sight);
    plan
}

/// Plans the objects that Hikube's `Kafka` expands to.
fn hikube(plan: &mut Plan, sight: &Sight, kafka: &Object) {
    let made = match hikube::made_of(kafka) {
        Ok(made) => made,
        Err(problem) => return plan.tell(sight, kafka, Ready::No(problem), &[], Value::Null),
    };
    let mut wanted = BTreeSet::new();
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
        let there = sight.objects.get(&object.id);
        let conditions = there
            .map(|there| &there.json["status"]["conditions"])
            .and_then(Value::as_array);
        let conditions: Vec<&Value> = conditions.into_iter().flatten().collect();
        let said = |kind: &'static str| conditions.iter().filter(move |each| each["type"] == kind);
        warnings.extend(said("Warning").filter_map(|each| Warning::deserialize(*each).ok()));
        if !said("Ready").any(|ready| ready["status"] == "True") {
            let why = said("Ready")
                .find_map(|ready| ready["message"].as_str())
                .unwrap_or("it is being made");
            waits_for.get_or_insert_with(|| format!("{}: {why}", object.id));
        }
        wanted.insert(object.id.clone());
        // Until its status reflects the current generation, its conditions describe the previous declaration.
        let is_observed =
            there.is_some_and(|there| there.json["status"]["observedGeneration"] == there.generation());
        let id = object.id.clone();
        if !(plan.want(sight, &kafka.id, object) && is_observed) {
            waits_for.get_or_insert_with(|| format!("{id}: it is being changed"));
        }
    }
    sight.remove_others(plan, kafka, &[Kind::Kafka, Kind::Topic], &wanted);
    let ready = waits_for.map_or(Ready::Yes, Ready::Soon);
    plan.tell(
        sight,
        kafka,
        ready,
        &warnings,
        json!({ "version": env!("CARGO_PKG_VERSION") }),
    );
}

/// Plans the objects of a cluster. Returns the ids of its brokers, if they are known.
fn cluster(
    plan: &mut Plan,
    sight: &Sight,
    kafka: &Object,
    image: &str,
    mint: &mut dyn Mint,
) -> BTreeSet<i32> {
    let pools: Vec<&Object> = sight
        .of(Kind::NodePool)
        .filter(|pool| !pool.is_leaving())
        .collect();
    let laid_out = Declared::read(kafka, &pools).and_then(|declared| {
        check_pools(sight, &declared)?;
        let layout = Layout::new(plan, sight, kafka, declared, image);
        let has_certificates = certificates::plan(plan, sight, &layout, mint)?;
        Ok((layout, has_certificates))
    });
    let (layout, has_certificates) = match laid_out {
        Ok(laid_out) => laid_out,
        Err(problem) => {
            plan.tell(sight, kafka, Ready::No(problem), &[], Value::Null);
            return BTreeSet::new();
        }
    };
    let ready = objects(plan, sight, &layout, has_certificates).map_or(Ready::Yes, Ready::Soon);
    let mut more = json!({
        "listeners": listeners(sight, &layout),
        "kafkaMetadataState": "KRaft",
        "operatorLastSuccessfulVersion": env!("CARGO_PKG_VERSION"),
    });
    if let Some(inside) = &sight.inside {
        more["clusterId"] = json!(inside.cluster_id);
    }
    plan.tell(sight, kafka, ready, &warnings(&layout.declared), more);
    for pool in pools {
        let nodes = layout.nodes.iter().filter(|node| node.pool == pool.id.name);
        let ids: Vec<i32> = nodes.map(|node| node.id).collect();
        let more = json!({ "nodeIds": ids, "replicas": ids.len(), "roles": pool.json["spec"]["roles"] });
        plan.tell(sight, pool, Ready::Yes, &[], more);
    }
    layout.brokers
}

/// The warnings of a cluster. Listeners that are open to the outside come first.
fn warnings(declared: &Declared) -> Vec<Warning> {
    let open = declared.listeners.iter().filter(|each| each.login == Login::None);
    let open = open.filter_map(|listener| {
        let door = match listener.exposure {
            Exposure::LoadBalancer => "load balancers",
            Exposure::NodePort => "node ports",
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

/// Refuses a cluster that has brokers of a pool that is gone. They would lose their settings.
fn check_pools(sight: &Sight, declared: &Declared) -> Result<(), String> {
    let running = sight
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
fn objects(plan: &mut Plan, sight: &Sight, layout: &Layout, has_certificates: bool) -> Option<String> {
    let behalf = &layout.kafka.id;
    let mut wanted = BTreeSet::new();
    for object in layout.surroundings(sight) {
        wanted.insert(object.id.clone());
        plan.want(sight, behalf, object);
    }
    sight.remove_others(plan, layout.kafka, &[Kind::Service], &wanted);
    for claim in layout.growing(sight) {
        plan.add(behalf, Step::Apply(claim));
    }
    if let Some(pending) = layout
        .entrances()
        .find(|entrance| entrance.address(sight).is_none())
    {
        return Some(format!("Service {} has no address yet", pending.name()));
    }
    // A broker that restarted sooner would keep its old settings.
    let has_settings = layout
        .settings(sight)
        .is_some_and(|settings| plan.want(sight, behalf, settings));
    if !(has_settings && has_certificates) {
        return Some("the settings and certificates of the brokers are being written".to_owned());
    }
    let mut waits_for = layout.waits_for.clone();
    // Pools take turns. Otherwise each would restart a broker at the same time, and two may have the same partition.
    let mut pools = sight.of(Kind::StatefulSet).filter(|pods| pods.is_of_brokers());
    let mut is_any_rolling = pools.any(pods::is_rolling);
    for pods in layout.stateful_sets(sight) {
        let id = pods.id.clone();
        wanted.insert(id.clone());
        if is_any_rolling
            && sight
                .objects
                .get(&id)
                .is_some_and(|there| !pods::is_rolling(there))
        {
            continue;
        }
        let is_applied = plan.want(sight, behalf, pods);
        is_any_rolling |= !is_applied;
        waits_for = match is_applied {
            true => pods::unready(sight, &id).or(waits_for),
            false => Some(format!("{} is being changed", id.name)),
        };
    }
    if layout.growing_alone(sight).is_some() {
        return Some("the first broker restarts before others join it".to_owned());
    }
    // These have no pods: see `check_pools`.
    sight.remove_others(plan, layout.kafka, &[Kind::StatefulSet], &wanted);
    waits_for.or_else(|| is_any_rolling.then(|| "a pool is being changed".to_owned()))
}

/// `status.listeners`: the bootstrap addresses, and the certificates that clients must trust.
fn listeners(sight: &Sight, layout: &Layout) -> Value {
    let authority = Authority::of(sight, "cluster");
    let listeners = layout.declared.listeners.iter().map(|listener| {
        let addresses = layout.entrance(listener, None).addresses(sight);
        let listed: Value = addresses
            .iter()
            .map(|(host, port)| json!({ "host": host, "port": port }))
            .collect();
        let servers: Vec<String> = addresses.iter().map(written).collect();
        let mut told =
            json!({ "name": listener.name, "addresses": listed, "bootstrapServers": servers.join(",") });
        if let (true, Some(authority)) = (listener.tls, &authority) {
            told["certificates"] = json!([authority.trusted]);
        }
        told
    });
    listeners.collect()
}
