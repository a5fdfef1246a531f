//! The names of Strimzi's resources: each has a state, and those that are supported arrive.

use klamm_operator::fields;
use klamm_operator::object::{Kind, Object, ObjectId, covers};
use klamm_operator::plan::{Change, Step};
use klamm_operator::secrets::DAY_MS;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;
use crate::rules::{change, get, running, status_message, text};
use crate::{check_cluster, connect, kafka, settle};

#[test]
fn every_name_of_strimzi_has_a_state() {
    let mut count = 0;
    for line in include_str!("names.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let (parent, names) = line.split_once(": ").unwrap();
        for name in names.split(' ') {
            count += 1;
            let Some((kind, parent)) = parent.split_once(' ') else {
                let value = if parent == "finalizers" {
                    json!([name])
                } else {
                    json!({ name: "true" })
                };
                let json = json!({ "metadata": { "name": "a", "namespace": "b", parent: value } });
                let found = fields::check(&Object::new(Kind::Topic, json).unwrap());
                assert!(!found.warnings.concat().contains("not known"), "{found:?}");
                continue;
            };
            let kind = Kind::WATCHED[1..]
                .iter()
                .find(|each| each.api().kind == kind)
                .unwrap();
            assert!(
                fields::has_state(*kind, &format!("{parent}.{name}")),
                "{kind:?} {parent}.{name}"
            );
        }
    }
    assert!(count > 1000, "{count}");
    assert!(!fields::has_state(
        Kind::Kafka,
        "spec.kafka.template.pod.nodeName"
    ));
    assert!(!fields::has_state(Kind::Kafka, "spec.kafka.replicas.below"));
}

fn listener(more: &Value) -> Value {
    let mut listener = json!({ "name": "out", "port": 9094, "type": "loadbalancer", "tls": true });
    listener
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    json!({ "kafka": { "listeners": [listener] } })
}

#[test]
fn a_new_cluster_is_refused_with_the_name_and_gets_no_pods() {
    let two = json!([{ "id": 0, "type": "ephemeral" }, { "id": 0, "type": "ephemeral" }]);
    let template = |template: Value| json!({ "kafka": { "template": template } });
    let refused = [
        (
            listener(&json!({ "type": "ingress" })),
            "spec.kafka.listeners[0].type is not supported",
        ),
        (
            listener(&json!({ "authentication": { "type": "custom" } })),
            "listener out: authentication custom",
        ),
        (
            listener(&json!({ "authentication": { "type": "oauth", "enablePlain": true } })),
            "authentication.enablePlain is not supported",
        ),
        (
            listener(&json!({ "configuration": { "maxConnections": 1 } })),
            "configuration.maxConnections",
        ),
        (
            listener(&json!({ "name": "admin" })),
            "that of admin at port 9644",
        ),
        (
            listener(&json!({ "port": 8081 })),
            "that of registry at port 8081",
        ),
        (listener(&json!({ "name": "Outside" })), "small letters"),
        (
            json!({ "kafka": { "rack": { "type": "environment-variable" } } }),
            "spec.kafka.rack needs",
        ),
        (
            json!({ "clusterCa": { "generateCertificateAuthority": false } }),
            "mine-cluster-ca needs ca.key",
        ),
        (
            listener(&json!({ "networkPolicyPeers": [{ "podSelector": 1 }] })),
            "networkPolicyPeers",
        ),
        (
            json!({ "kafka": { "storage": { "type": "jbod", "volumes": two, "size": null } } }),
            "storage.volumes",
        ),
        (
            json!({ "entityOperator": { "userOperator": { "secretPrefix": "a" } } }),
            "secretPrefix",
        ),
        (
            template(json!({ "pod": { "tolerations": 1 } })),
            "pod.tolerations has to be a list",
        ),
        (
            template(json!({ "pod": { "volumes": [{ "name": "a", "hostPath": { "path": "/" } }] } })),
            "volume a",
        ),
        (
            template(json!({ "kafkaContainer": { "volumeMounts": [{ "name": "a", "mountPath": "/etc" }] } })),
            "/mnt",
        ),
    ];
    for (spec, words) in refused {
        let fake = running(0, &spec);
        let reported = status_message(&fake, Kind::Kafka, "mine");
        assert!(
            reported.contains(words) && fake.pods("mine").is_empty(),
            "{words}: {reported}"
        );
    }
}

#[test]
fn certificates_are_renewed_while_a_change_is_refused() {
    let source = json!({ "secretName": "absent", "certificate": "a", "key": "b" });
    for spec in [
        listener(&json!({ "configuration": { "brokerCertChainAndKey": source } })),
        json!({ "kafka": { "template": { "pod": { "volumes": [{ "name": "a", "hostPath": { "path": "/" } }] } } } }),
    ] {
        let mut fake = running(0, &json!({}));
        change(&mut fake, &spec);
        fake.now_ms = 400 * DAY_MS;
        settle(&mut fake);
        assert_ne!(status_message(&fake, Kind::Kafka, "mine"), "");
        let [shown, trusted] =
            ["mine-kafka-0.pem", "cluster-ca.crt"].map(|name| text(&fake, "mine-kafka-brokers", name));
        assert!(fake.verifies(&shown, &trusted), "{shown}");
    }
}

#[test]
fn a_name_that_is_too_long_or_taken_is_refused() {
    for (length, is_refused) in [(47, false), (48, true)] {
        let mut fake = FakeCluster::new(0);
        let spec = json!({ "replicas": 1, "roles": ["broker"], "storage": { "type": "ephemeral" } });
        fake.apply(Kind::NodePool, check_cluster("mine", &"p".repeat(length), spec));
        fake.apply(Kind::Kafka, kafka(1, json!({})));
        settle(&mut fake);
        assert_eq!(
            status_message(&fake, Kind::Kafka, "mine").contains("too long"),
            is_refused
        );
    }
    let mut fake = running(0, &json!({}));
    for name in ["mine-cluster-ca", "klamm-broker"] {
        fake.apply(
            Kind::User,
            check_cluster("mine", name, json!({ "authentication": { "type": "tls" } })),
        );
        settle(&mut fake);
        assert!(status_message(&fake, Kind::User, name).contains("uses the name"));
    }
}

fn assert_has(fake: &FakeCluster, kind: Kind, name: &str, pointer: &str, desired: &Value) {
    let existing = get(fake, kind, name).json.pointer(pointer).unwrap();
    assert!(
        covers(existing, desired),
        "{name}{pointer}: {existing} lacks {desired}"
    );
}

#[test]
fn templates_arrive_and_a_pool_replaces_the_parts_that_it_has() {
    let marks = json!({ "labels": { "team": "shop" }, "annotations": { "a": "b" } });
    let zone = json!({ "matchExpressions": [{ "key": "zone", "operator": "In", "values": ["a"] }] });
    let pod = json!({
        "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [zone] } } },
        "tolerations": [{ "key": "dedicated", "operator": "Exists" }],
        "terminationGracePeriodSeconds": 120, "priorityClassName": "high", "schedulerName": "other",
    });
    let mut own = pod.clone();
    own["metadata"] = marks.clone();
    own["metadata"]["labels"]["strimzi.io/cluster"] = json!("other");
    own["volumes"] = json!([{ "name": "extra", "configMap": { "name": "extra" } }]);
    let mount = json!({ "name": "extra", "mountPath": "/mnt/extra" });
    let mut fake = FakeCluster::new(0);
    let spec = json!({
        "replicas": 3, "roles": ["broker"], "storage": { "type": "persistent-claim", "size": "1Gi" },
        "template": { "pod": own },
    });
    fake.apply(Kind::NodePool, check_cluster("mine", "a", spec));
    fake.apply(Kind::Kafka, kafka(3, json!({})));
    let marked = json!({ "metadata": marks });
    let template = json!({
        "pod": { "dnsPolicy": "None" }, "kafkaContainer": { "volumeMounts": [mount] },
        "podDisruptionBudget": { "maxUnavailable": 0, "metadata": marks }, "podSet": marked, "clusterCaCert": marked,
        "persistentVolumeClaim": marked, "perPodService": marked, "externalBootstrapService": marked,
        "brokersService": marked, "bootstrapService": { "metadata": marks, "ipFamilyPolicy": "PreferDualStack" },
    });
    let (resources, probe) = (json!({ "limits": { "cpu": 2 } }), json!({ "periodSeconds": 1 }));
    change(
        &mut fake,
        &json!({ "kafka": { "template": template, "resources": resources, "readinessProbe": probe } }),
    );
    let of_pods = |pointer: &str, desired: &Value| {
        assert_has(
            &fake,
            Kind::StatefulSet,
            "mine-a",
            &format!("/spec/template/{pointer}"),
            desired,
        );
    };
    of_pods("spec", &pod);
    of_pods("spec", &json!({ "dnsPolicy": null }));
    of_pods("spec/containers/0/volumeMounts/3", &mount);
    of_pods(
        "spec/containers/0",
        &json!({ "resources": { "limits": { "cpu": "2" } }, "readinessProbe": probe }),
    );
    of_pods("metadata/labels", &json!({ "strimzi.io/cluster": "mine" }));
    assert_has(
        &fake,
        Kind::Budget,
        "mine-kafka",
        "/spec/maxUnavailable",
        &json!(0),
    );
    assert_has(
        &fake,
        Kind::Service,
        "mine-kafka-bootstrap",
        "/spec/ipFamilyPolicy",
        &json!("PreferDualStack"),
    );
    let services = [
        "mine-kafka-bootstrap",
        "mine-kafka-brokers",
        "mine-kafka-external-bootstrap",
        "mine-a-0",
    ];
    let others = [
        (Kind::Pod, "mine-a-0"),
        (Kind::StatefulSet, "mine-a"),
        (Kind::Budget, "mine-kafka"),
        (Kind::Claim, "data-0-mine-a-0"),
        (Kind::Secret, "mine-cluster-ca-cert"),
    ];
    for (kind, name) in services
        .map(|name| (Kind::Service, name))
        .into_iter()
        .chain(others)
    {
        assert_has(&fake, kind, name, "/metadata", &marks);
    }
}

#[test]
fn templates_of_workers_and_users_arrive() {
    let (mut fake, mut workers) = (running(0, &json!({})), connect(Value::Null));
    let marked = json!({ "metadata": { "annotations": { "a": "b" } } });
    workers["spec"]["template"] = json!({ "pod": marked, "apiService": marked });
    fake.apply(Kind::Connect, workers);
    fake.apply(
        Kind::User,
        check_cluster("mine", "carol", json!({ "template": { "secret": marked } })),
    );
    settle(&mut fake);
    for (kind, name) in [
        (Kind::Pod, "mine-connect-0"),
        (Kind::Service, "mine-connect-api"),
        (Kind::Secret, "carol"),
    ] {
        assert_has(&fake, kind, name, "", &marked);
    }
}

fn settings(fake: &FakeCluster) -> &str {
    get(fake, Kind::ConfigMap, "mine-kafka-settings")
        .text("/data/mine-kafka-1.properties")
        .unwrap()
}

#[test]
fn a_listener_shows_the_users_certificate_with_the_declared_protocols() {
    let source = json!({ "secretName": "carol", "certificate": "user.crt", "key": "user.key" });
    let configuration =
        json!({ "brokerCertChainAndKey": source, "advertisedHostTemplate": "b{nodeId}.example" });
    let mut spec = listener(&json!({ "configuration": configuration }));
    spec["kafka"]["config"] = json!({ "ssl.enabled.protocols": "TLSv1.3" });
    let mut fake = running(0, &json!({}));
    change(&mut fake, &spec);
    for line in [
        "listener.name.out.ssl.keystore.location=/etc/klamm/certificates/out.listener.pem\n",
        "ssl.enabled.protocols=TLSv1.3\n",
        "OUT://b1.example:9094",
    ] {
        assert!(settings(&fake).contains(line), "{line}");
    }
    let own = text(&fake, "carol", "user.crt");
    assert!(text(&fake, "mine-kafka-brokers", "out.listener.pem").ends_with(&own));
    assert_has(
        &fake,
        Kind::Kafka,
        "mine",
        "/status/listeners/0/certificates",
        &json!([own]),
    );
    fake.delete(&ObjectId::new(Kind::User, "default", "carol"));
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("brokerCertChainAndKey names no Secret"));
}

#[test]
fn authorities_outlive_a_cluster_that_does_not_own_them() {
    let mut fake = running(0, &json!({}));
    change(
        &mut fake,
        &json!({ "clientsCa": { "generateSecretOwnerReference": false } }),
    );
    fake.delete(&ObjectId::new(Kind::Kafka, "default", "mine"));
    settle(&mut fake);
    let has = |name| {
        fake.objects
            .contains_key(&ObjectId::new(Kind::Secret, "default", name))
    };
    assert_eq!(["mine-clients-ca", "mine-cluster-ca"].map(has), [true, false]);
}

#[test]
fn a_list_in_the_config_of_a_topic_is_joined_with_commas() {
    let mut fake = running(0, &json!({}));
    let config = json!({ "cleanup.policy": ["compact", "delete"] });
    fake.apply(
        Kind::Topic,
        check_cluster("mine", "a", json!({ "config": config })),
    );
    fake.apply(
        Kind::Topic,
        check_cluster("mine", "b", json!({ "config": { "retention": { "ms": 1 } } })),
    );
    settle(&mut fake);
    assert_eq!(
        fake.clusters["mine"].inside.topics["a"].config["cleanup.policy"],
        "compact,delete"
    );
    assert!(status_message(&fake, Kind::Topic, "b").starts_with("config: retention has to be"));
}

#[test]
fn a_setting_that_the_broker_describes_in_another_form_is_not_set_again() {
    let mut fake = running(0, &json!({}));
    let described = json!({ "cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": "1.0" });
    let typed = json!({ "cleanup.policy": "compact, delete", "min.cleanable.dirty.ratio": 1 });
    for config in [described, typed] {
        fake.apply(
            Kind::Topic,
            check_cluster("mine", "a", json!({ "config": config })),
        );
        settle(&mut fake);
        let present = &fake.clusters["mine"].inside.topics["a"].config;
        assert_eq!(present["cleanup.policy"], "compact,delete");
        assert_eq!(present["min.cleanable.dirty.ratio"], "1.0");
    }
}

#[test]
fn a_failed_connector_is_restarted_after_growing_pauses_and_by_an_annotation() {
    let mut fake = running(0, &json!({}));
    let spec = json!({ "class": "C", "autoRestart": { "maxRestarts": 3 } });
    fake.apply(Kind::Connector, check_cluster("mine", "sink", spec));
    settle(&mut fake);
    fake.connectors.get_mut("sink").unwrap().status["tasks"] = json!([{ "state": "FAILED" }]);
    let mut restarts = Vec::new();
    for minute in 0..30 {
        if minute == 25 {
            let annotations = json!({ "strimzi.io/restart": "true" });
            fake.apply(
                Kind::Connector,
                json!({ "metadata": { "name": "sink", "annotations": annotations } }),
            );
        }
        fake.now_ms = minute * 60_000;
        fake.hear(true);
        let plan = fake.plan("mine");
        if plan
            .steps
            .iter()
            .any(|(_, step)| matches!(step, Step::Change(Change::Steer { .. })))
        {
            restarts.push(minute);
        }
        fake.carry_out(plan, false);
    }
    assert_eq!(restarts, [0, 2, 8, 25]);
}

#[test]
fn pods_fit_the_domain_the_user_ids_and_the_monitoring_of_their_kubernetes() {
    let mut fake = FakeCluster::new(0);
    fake.context.assigns_user_ids = true;
    fake.context
        .find_domain("nameserver 10.0.0.10\nsearch svc.svc.cozy.local svc.cozy.local cozy.local\n");
    fake.apply(Kind::Kafka, kafka(3, json!({})));
    let mut spec = listener(&json!({ "type": "internal", "configuration": { "useServiceDnsDomain": true } }));
    spec["kafka"]["metricsConfig"] = json!({ "type": "jmxPrometheusExporter" });
    change(&mut fake, &spec);
    let host = "mine-kafka-1.mine-kafka-brokers.default.svc.cozy.local";
    let certificate = text(&fake, "mine-kafka-brokers", "mine-kafka-1.pem");
    assert!(
        certificate.contains(host) && certificate.contains("mine-kafka-bootstrap.default.svc.cozy.local")
    );
    assert!(
        settings(&fake).contains(&format!("OUT://{host}:9094")) && settings(&fake).contains("http://:9404")
    );
    let pod = &get(&fake, Kind::StatefulSet, "mine-kafka").json["spec"]["template"]["spec"];
    let no_ids = json!({ "runAsNonRoot": true, "runAsUser": null, "runAsGroup": null, "fsGroup": null });
    assert!(covers(&pod["securityContext"], &no_ids), "{pod}");
    let port = json!({ "name": "tcp-prometheus", "containerPort": 9404 });
    assert!(
        pod["containers"][0]["ports"]
            .as_array()
            .unwrap()
            .iter()
            .any(|each| covers(each, &port))
    );
}

#[test]
fn pods_have_the_component_type_that_strimzi_gives_them() {
    let mut fake = running(0, &json!({}));
    let mut bridge = connect(Value::Null);
    bridge["metadata"]["annotations"] = json!({});
    fake.apply(Kind::Connect, connect(Value::Null));
    fake.apply(Kind::Bridge, bridge);
    settle(&mut fake);
    for (name, component) in [
        ("mine-kafka", "kafka"),
        ("mine-connect", "kafka-connect"),
        ("mine-bridge", "kafka-bridge"),
    ] {
        let label = json!({ "strimzi.io/component-type": component });
        let pointer = "/spec/template/metadata/labels";
        assert_has(&fake, Kind::StatefulSet, name, pointer, &label);
    }
}

#[test]
fn workers_and_bridges_share_their_login_as_those_of_strimzi_do() {
    let mut fake = running(0, &json!({}));
    let mut bridge = connect(Value::Null);
    bridge["metadata"]["annotations"] = json!({});
    fake.apply(Kind::Connect, connect(Value::Null));
    fake.apply(Kind::Bridge, bridge);
    settle(&mut fake);
    let shared = json!({ "name": "KLAMM_SHARE_LOGIN", "value": "true" });
    for (name, shares) in [
        ("mine-kafka", false),
        ("mine-connect", true),
        ("mine-bridge", true),
    ] {
        let pod = &get(&fake, Kind::StatefulSet, name).json["spec"]["template"]["spec"];
        let variables = pod["containers"][0]["env"].as_array().unwrap();
        assert_eq!(variables.contains(&shared), shares, "{name}");
    }
}

#[test]
fn a_bridge_gets_pods_with_its_login_and_settings_and_leaves_brokers_of_its_name_alone() {
    let mut fake = running(0, &json!({}));
    let login = json!({ "secretName": "carol", "certificate": "user.crt", "key": "user.key" });
    let mut bridge = connect(json!({ "type": "tls", "certificateAndKey": login }));
    bridge["metadata"]["annotations"] = json!({});
    let cors = json!({ "allowedOrigins": ["https://shop.example"], "allowedMethods": ["GET", "POST"] });
    bridge["spec"]["http"] = json!({ "port": 8000, "cors": cors });
    bridge["spec"]["consumer"] = json!({ "timeoutSeconds": 9, "config": { "enable.auto.commit": false } });
    let brokers = get(&fake, Kind::StatefulSet, "mine-kafka").generation();
    fake.apply(Kind::Bridge, bridge.clone());
    settle(&mut fake);
    assert_eq!(status_message(&fake, Kind::Bridge, "mine"), "");
    let url = &get(&fake, Kind::Bridge, "mine").json["status"]["url"];
    assert_eq!(url, "http://mine-bridge-service.default.svc:8000");
    assert_eq!(
        get(&fake, Kind::Service, "mine-bridge-service").json["spec"]["ports"][0]["port"],
        8000
    );
    assert!(
        text(&fake, "mine-bridge-client", "client.properties").contains(&text(&fake, "carol", "user.key"))
    );
    let pods = get(&fake, Kind::StatefulSet, "mine-bridge").json["spec"].to_string();
    for word in [
        "--peers=http://mine-bridge.default.svc:8000",
        "--cors-origins=https://shop.example",
        "--consumer=enable.auto.commit=false",
        "--instance-timeout-ms=9000",
    ] {
        assert!(pods.contains(word), "{word}: {pods}");
    }
    assert_eq!(get(&fake, Kind::StatefulSet, "mine-kafka").generation(), brokers);
    bridge["spec"]["producer"] = json!({ "enabled": false });
    fake.apply(Kind::Bridge, bridge);
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Bridge, "mine").contains("spec.producer.enabled is not supported"));
}
