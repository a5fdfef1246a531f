//! The console's API, for programs and hostile web pages: authentication, and the content of records.
//! `tests/clients/console` tests the pages in a browser.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::described;
use crate::running::{Broker, PATIENCE, klamm};
use serde_json::{Value, json};

const PORT: &str = "klamm.admin.listeners=http://127.0.0.1:0";

/// Basic authentication of `ops:secret`.
const OPS: &str = "Authorization: Basic b3BzOnNlY3JldA==\r\n";

struct Console {
    address: String,
}

struct HttpResponse {
    status: u16,
    head: String,
    body: Value,
}

impl Console {
    fn of(broker: &Broker) -> Console {
        let line = broker.next_line_with("admin: listening on http://");
        let address = line.split("http://").nth(1).unwrap().trim().to_owned();
        Console { address }
    }

    /// Sends a request with this method and path, headers and body.
    fn call(&self, line: &str, headers: &str, body: &Value) -> HttpResponse {
        let host = match headers.contains("Host: ") {
            true => String::new(),
            false => format!("Host: {}\r\n", self.address),
        };
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let length = body.len();
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!(
            "{line} HTTP/1.1\r\n{host}Connection: close\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n{headers}\r\n"
        );
        stream.write_all((head + &body).as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let response = HttpResponse {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            head: head.to_lowercase(),
            body: serde_json::from_str(body).unwrap_or_else(|_| body.into()),
        };
        described::check(line, response.status, &response.body);
        response
    }

    fn get(&self, path: &str) -> HttpResponse {
        self.call(&format!("GET {path}"), "", &Value::Null)
    }

    /// Signs in; returns the header with the session's cookie.
    fn sign_in(&self, user: &str, password: &str) -> Result<String, HttpResponse> {
        let credentials = json!({ "user": user, "password": password });
        let response = self.call("POST /api/v1/session", "", &credentials);
        let cookie = response.head.split("set-cookie: ").nth(1);
        let cookie = cookie.map(|rest| rest.split(';').next().unwrap().to_owned());
        cookie
            .map(|cookie| format!("Cookie: {cookie}\r\n"))
            .ok_or(response)
    }
}

#[test]
fn a_broker_without_logins_lets_this_machine_write_and_others_by_a_setting() {
    let remote = "X-Forwarded-For: 192.0.2.1\r\nHost: broker:9644\r\n";
    for (is_open, of_remote) in [(false, 401), (true, 201)] {
        let open = format!("klamm.console.open={is_open}");
        let broker = Broker::start(&[PORT, &open]);
        let console = Console::of(&broker);
        let session = console.get("/api/v1/session").body;
        assert!(session["may_change"] == true && session["may_change_parts"] == true);
        for (name, headers, status) in [
            ("a", "", 201),
            ("b", remote, of_remote),
            ("c", "Host: rebound.example\r\n", 403),
            ("d", "Origin: http://evil.example\r\n", 403),
        ] {
            let response = console.call("POST /api/v1/topics", headers, &json!({ "name": name }));
            assert_eq!(response.status, status, "{open} {headers}");
        }
    }
}

#[test]
fn users_of_the_admin_port_lock_no_other_port() {
    let broker = Broker::start(&[
        PORT,
        PARTS[1],
        "klamm.admin.users=ops:secret",
        "klamm.console.open=true",
    ]);
    let console = Console::of(&broker);
    assert_eq!(console.get("/api/v1/topics").status, 401);
    assert_eq!(
        console
            .call("POST /api/v1/topics", OPS, &json!({ "name": "a" }))
            .status,
        201
    );
    let line = broker.next_line_with("SQL: listening on http://");
    klamm(
        &broker,
        &format!("sql --server {}", line.rsplit(' ').next().unwrap()),
        "SHOW TOPICS;",
    );
}

/// A listener with logins beside the open one.
const LOGINS: [&str; 2] = [
    "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms=SCRAM-SHA-512",
];

#[test]
fn on_a_broker_with_logins_this_machine_may_look_and_change_nothing() {
    let broker = Broker::start(&[PORT, LOGINS[0], LOGINS[1], "klamm.console.open=true"]);
    let console = Console::of(&broker);
    klamm(&broker, "produce events", "a\n");
    let topics = console.get("/api/v1/topics");
    assert_eq!(topics.status, 200);
    assert_eq!(topics.body["topics"][0]["name"], "events");
    let session = console.get("/api/v1/session").body;
    assert_eq!(
        (&session["may_look"], &session["may_change"]),
        (&true.into(), &false.into())
    );
    for (line, body) in [
        ("POST /api/v1/topics", json!({ "name": "other" })),
        ("DELETE /api/v1/topics/events", Value::Null),
        ("DELETE /api/v1/topics/events/records", Value::Null),
        ("DELETE /api/v1/schemas/events-value", Value::Null),
        ("POST /api/v1/topics/events/records", json!({ "value": "b" })),
        (
            "PATCH /api/v1/topics/events/settings",
            json!({ "retention.ms": "1" }),
        ),
    ] {
        let response = console.call(line, "", &body);
        assert_eq!(response.status, 403, "{line}");
        assert!(
            response.body["error"].as_str().unwrap().contains("sign in"),
            "{line}"
        );
    }
    assert_eq!(console.get("/api/v1/topics").body, topics.body);
}

#[test]
fn other_sites_other_names_and_proxies_get_nothing() {
    let broker = Broker::start(&[PORT]);
    let console = Console::of(&broker);
    for (headers, status) in [
        ("Host: rebound.example\r\n", 403),
        ("X-Forwarded-For: 192.0.2.1\r\n", 401),
        ("Sec-Fetch-Site: cross-site\r\n", 403),
        ("Origin: http://evil.example\r\n", 403),
    ] {
        for path in ["/api/v1/topics", "/api/v1/cluster"] {
            let response = console.call(&format!("GET {path}"), headers, &Value::Null);
            assert_eq!(response.status, status, "{path} {headers}");
        }
    }
}

#[test]
fn pages_cannot_be_framed_and_run_no_script_but_their_own() {
    let broker = Broker::start(&[PORT]);
    let console = Console::of(&broker);
    for path in [
        "/",
        "/topics/any",
        "/page/main.js",
        "/api/v1/session",
        "/api/v1/topics",
    ] {
        let head = console.get(path).head;
        for part in [
            "frame-ancestors 'none'",
            "default-src 'none'",
            "script-src 'self';",
            "x-frame-options: deny",
            "x-content-type-options: nosniff",
        ] {
            assert!(head.contains(part), "{path} has no {part}:\n{head}");
        }
    }
    // Metrics and health are unchanged.
    assert_eq!(console.get("/health/live").status, 200);
}

#[test]
fn http_users_may_change_what_a_client_without_a_login_may() {
    let broker = Broker::start(&[PORT, "klamm.http.users=ops:secret"]);
    let console = Console::of(&broker);
    assert_eq!(console.get("/").status, 401);
    let made = console.call(
        "POST /api/v1/topics",
        OPS,
        &json!({ "name": "made", "partitions": 2 }),
    );
    assert_eq!(made.status, 201, "{}", made.body);
    // A browser adds these credentials to any request that a page sends.
    let foreign = format!("{OPS}Origin: http://evil.example\r\n");
    let refused = console.call("DELETE /api/v1/topics/made", &foreign, &Value::Null);
    assert_eq!(refused.status, 403);
    let record = json!({ "key": "k", "value": "v", "headers": [["h", "1"]], "partition": 1 });
    let written = console.call("POST /api/v1/topics/made/records", OPS, &record);
    assert_eq!(written.body, json!({ "partition": 1, "offset": 0 }));
    let read = console.call("GET /api/v1/topics/made/records?search=V", OPS, &Value::Null);
    let found = &read.body["records"][0];
    assert_eq!(
        (&found["key"]["text"], &found["headers"][0]["value"]["text"]),
        (&"k".into(), &"1".into())
    );
}

#[test]
fn the_probes_of_kubernetes_need_no_login_and_everything_else_does() {
    let broker = Broker::start(&[PORT, "klamm.http.users=ops:secret"]);
    let console = Console::of(&broker);
    let paths = [
        "/health/live",
        "/health/in-sync",
        "/health/ready",
        "/health",
        "/metrics",
    ];
    let is_refused = paths.map(|path| console.get(path).status == 401);
    assert_eq!(is_refused, [false, false, true, true, true]);
}

#[test]
fn a_topic_gets_more_partitions_and_no_fewer() {
    let broker = Broker::start(&[PORT, "klamm.http.users=ops:secret"]);
    let console = Console::of(&broker);
    klamm(&broker, "topic create growing --partitions 2", "");
    let raise = |count: i32| {
        let line = "POST /api/v1/topics/growing/partitions";
        console.call(line, OPS, &json!({ "count": count }))
    };
    assert_eq!(raise(4).status, 200);
    let refused = raise(3);
    assert_eq!(
        (refused.status, &refused.body["code"]),
        (400, &"INVALID_PARTITIONS".into())
    );
    let replicas = console.call("GET /api/v1/replicas", OPS, &Value::Null).body;
    let held = json!({ "id": 1, "is_running": true, "replicas": 4, "leading": 4, "behind": 0 });
    assert_eq!(
        (&replicas["brokers"], &replicas["count"]),
        (&json!([held]), &0.into())
    );
}

#[test]
fn who_signs_in_may_do_what_the_brokers_allow_that_user_and_no_more() {
    let broker = Broker::start(&[
        PORT,
        "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms=SCRAM-SHA-512",
        "klamm.users=SCRAM-SHA-512=[name=alice,password=wonderland]",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ]);
    let console = Console::of(&broker);
    klamm(&broker, "produce orders", "a\n");
    klamm(&broker, "produce secrets", "b\n");
    klamm(&broker, "acl allow alice read --topic orders", "");
    let wrong = console.sign_in("alice", "looking-glass").err().unwrap();
    assert_eq!(wrong.status, 401, "{}", wrong.body);
    let alice = console
        .sign_in("alice", "wonderland")
        .map_err(|response| response.body)
        .unwrap();
    let session = console.call("GET /api/v1/session", &alice, &Value::Null).body;
    assert_eq!(session["user"], "alice");
    let topics = console.call("GET /api/v1/topics", &alice, &Value::Null).body;
    assert_eq!(
        (&topics["count"], &topics["topics"][0]["name"]),
        (&1.into(), &"orders".into())
    );
    let records = console.call("GET /api/v1/topics/orders/records", &alice, &Value::Null);
    assert_eq!(
        records.body["records"][0]["value"]["text"], "a",
        "{}",
        records.body
    );
    let write = json!({ "value": "c" });
    let refused = console.call("POST /api/v1/topics/orders/records", &alice, &write);
    assert_eq!(refused.status, 403, "{}", refused.body);
    let hidden = console.call("GET /api/v1/topics/secrets/records", &alice, &Value::Null);
    assert!([403, 404].contains(&hidden.status), "{}", hidden.body);
    // After signing out, the key is useless: the visitor only has the rights of this machine.
    assert_eq!(
        console
            .call("DELETE /api/v1/session", &alice, &Value::Null)
            .status,
        200
    );
    let session = console.call("GET /api/v1/session", &alice, &Value::Null).body;
    assert_eq!(session["user"], Value::Null);
}

#[test]
fn a_reset_is_shown_before_it_is_done() {
    let broker = Broker::start(&[
        PORT,
        "klamm.http.users=ops:secret",
        "group.initial.rebalance.delay.ms=0",
    ]);
    let console = Console::of(&broker);
    klamm(&broker, "produce events", "a\nb\n");
    klamm(
        &broker,
        "consume events --group readers --from-beginning --until-end",
        "",
    );
    let group = || console.call("GET /api/v1/groups/readers", OPS, &Value::Null).body;
    let moves = json!({ "partitions": [{ "topic": "events", "partition": 0, "before": 2, "after": 0 }] });
    let output = console.call("GET /api/v1/groups/readers/reset?to=start", OPS, &Value::Null);
    assert_eq!((&output.body, &group()["lag"]), (&moves, &0.into()));
    let done = console.call(
        "POST /api/v1/groups/readers/reset",
        OPS,
        &json!({ "to": "start" }),
    );
    assert_eq!((&done.body, &group()["lag"]), (&moves, &2.into()));
    // 2100-01-01, which is after both records.
    for (time, status) in [("4102444800", 200), ("2100-01-01", 200), ("21000101", 400)] {
        let line = format!("GET /api/v1/groups/readers/reset?to_time={time}");
        let planned = console.call(&line, OPS, &Value::Null);
        assert_eq!(planned.status, status, "{time}");
        assert!(
            status != 200 || planned.body["partitions"][0]["after"] == 2,
            "{time}"
        );
    }
    klamm(&broker, "config set --topic events cleanup.policy=compact", "");
    let refused = console.call("DELETE /api/v1/topics/events/records", OPS, &Value::Null);
    let reason = refused.body["error"].as_str().unwrap();
    assert!(
        reason.contains("cleanup.policy lacks delete") && !reason.contains("standby"),
        "{reason}"
    );
    let both = json!({ "to": "start", "to_offset": 1 });
    assert_eq!(
        console
            .call("POST /api/v1/groups/readers/reset", OPS, &both)
            .status,
        400
    );
}

/// Each line is a record with 100 repeated bytes, so the batches are small, but their content is not.
#[test]
fn records_are_found_from_both_ends_by_offset_and_by_text_in_bounded_responses() {
    let broker = Broker::start(&[PORT]);
    let console = Console::of(&broker);
    let lines: String = (0..20_000).map(|n| format!("{n:0100}\n")).collect();
    klamm(&broker, "produce events --compression zstd", &lines);
    let read = |query: &str| {
        console
            .get(&format!("/api/v1/topics/events/records?{query}"))
            .body
    };
    let offsets = |response: &Value| -> Vec<i64> {
        let records = response["records"].as_array().unwrap().iter();
        records.map(|record| record["offset"].as_i64().unwrap()).collect()
    };
    let newest = read("limit=3");
    assert_eq!(offsets(&newest), [19_999, 19_998, 19_997]);
    let at = newest["at"].as_str().unwrap();
    assert_eq!(offsets(&read(&format!("limit=2&at={at}"))), [19_996, 19_995]);
    assert_eq!(offsets(&read("from=start&limit=2")), [0, 1]);
    assert_eq!(offsets(&read("partition=0&offset=77&limit=2")), [77, 78]);
    assert_eq!(offsets(&read("search=0012345")), [12_345]);
    assert_eq!(offsets(&read("from=start&search=0012345")), [12_345]);
    assert_eq!(offsets(&read("limit=100000")).len(), 500);
    let now = read("from=now");
    assert_eq!(offsets(&now), [] as [i64; 0]);
    klamm(&broker, "produce events", "a\n");
    let at = now["at"].as_str().unwrap();
    assert_eq!(offsets(&read(&format!("from=now&at={at}"))), [20_000]);
}

/// The record is the number 1 in Avro: a zero, the schema's id, and the number as a zigzag.
#[test]
fn values_in_avro_are_json_for_who_may_read_their_topic() {
    let broker = Broker::start(&[
        PORT,
        "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms=SCRAM-SHA-512",
        "klamm.users=SCRAM-SHA-512=[name=alice,password=wonderland]",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ]);
    let console = Console::of(&broker);
    // Reading does not create the topic.
    assert_eq!(console.get("/api/v1/schemas").body["count"], 0);
    assert_eq!(console.get("/api/v1/topics?internal=true").body["count"], 0);
    let schema = r#"{"type":"record","name":"E","fields":[{"name":"n","type":"long"}]}"#;
    klamm(&broker, "schema register events-value", schema);
    assert_eq!(
        console.get("/api/v1/topics").body["count"],
        0,
        "_schemas is internal"
    );
    klamm(&broker, "topic create events", "");
    klamm(&broker, "acl allow alice read,write --topic events", "");
    let alice = console
        .sign_in("alice", "wonderland")
        .map_err(|response| response.body)
        .unwrap();
    let record = json!({ "value_base64": "AAAAAAEC" });
    let written = console.call("POST /api/v1/topics/events/records", &alice, &record);
    assert_eq!(written.status, 201, "{}", written.body);
    let read = |headers| {
        console
            .call("GET /api/v1/topics/events/records", headers, &Value::Null)
            .body
    };
    let value = &read("")["records"][0]["value"];
    assert_eq!(
        (&value["text"], &value["schema"]["id"]),
        (&r#"{"n":1}"#.into(), &1.into())
    );
    assert_eq!(console.get("/api/v1/schemas/events-value").body["schema"], schema);

    assert_eq!(read(&alice)["records"][0]["value"]["text"], r#"{"n":1}"#);
    klamm(&broker, "schema register others-value", "\"string\"");
    let hidden = console.call("GET /api/v1/schemas/others-value", &alice, &Value::Null);
    assert_eq!(hidden.status, 403, "{}", hidden.body);
    let listed = console.call("GET /api/v1/schemas", &alice, &Value::Null);
    assert_eq!(listed.body["count"], 1);

    for (line, body) in [
        ("DELETE /api/v1/schemas/events-value", Value::Null),
        ("DELETE /api/v1/schemas/events-value?version=1", Value::Null),
        (
            "PATCH /api/v1/schemas/others-value",
            json!({ "compatibility": "NONE" }),
        ),
    ] {
        assert_eq!(console.call(line, &alice, &body).status, 403, "{line}");
    }
}

#[test]
fn schemas_encode_what_is_written_and_their_fields_are_searched() {
    let broker = Broker::start(&[PORT, "klamm.http.users=ops:secret"]);
    let console = Console::of(&broker);
    let schema = r#"{"type":"record","name":"E","fields":[{"name":"n","type":["null","long"]}]}"#;
    klamm(&broker, "schema register events-value", schema);
    klamm(&broker, "schema register events-key", "\"int\"");
    klamm(&broker, "topic create events", "");
    let write = |key: &str, value: Option<&str>| {
        let record = json!({ "key": key, "value": value, "key_subject": "events-key", "value_subject": "events-value" });
        console.call("POST /api/v1/topics/events/records", OPS, &record)
    };
    for (key, value) in [
        ("1", Some(r#"{"n":4711}"#)),
        ("2", Some(r#"{"n":5}"#)),
        ("3", None),
    ] {
        let written = write(key, value);
        assert_eq!(written.status, 201, "{}", written.body);
    }
    assert_eq!(write("4", Some(r#"{"n":"many"}"#)).status, 400);
    let keys = |query: &str| -> Vec<Value> {
        let line = format!("GET /api/v1/topics/events/records?from=start&{query}");
        let response = console.call(&line, OPS, &Value::Null).body;
        let records = response["records"].as_array().unwrap().iter();
        records.map(|record| record["key"]["text"].clone()).collect()
    };
    assert_eq!(keys("search=4711"), ["1"]);
    assert_eq!(keys("filter=n%3C10"), ["2"]);
    assert_eq!(keys("filter=@value=null"), ["3"]);

    let change = |level: &str| {
        console.call(
            "PATCH /api/v1/schemas/events-key",
            OPS,
            &json!({ "compatibility": level }),
        )
    };
    assert_eq!([change("FULL").status, change("SOME").status], [200, 422]);
    assert_eq!(
        console
            .call("DELETE /api/v1/schemas/events-key", OPS, &Value::Null)
            .status,
        200
    );
    assert_eq!(write("4", None).status, 404);
    assert_eq!(
        keys("filter=@key%3E1"),
        ["2", "3"],
        "a deleted schema still decodes"
    );
    assert_eq!(
        console
            .call("DELETE /api/v1/topics/events/records", OPS, &Value::Null)
            .status,
        200
    );
    assert_eq!(keys(""), [""; 0]);
}

#[test]
fn traffic_before_the_first_visit_is_counted() {
    let broker = Broker::start(&[PORT]);
    let console = Console::of(&broker);
    klamm(&broker, "produce events", "a\nb\n");
    klamm(&broker, "produce others", "c\n");
    for (query, records) in [("", 3), ("?topic=events", 2)] {
        let own = console.get(&format!("/history/traffic{query}")).body;
        let own = own["samples"].as_array().unwrap();
        assert_eq!((&own[0][1], &own[own.len() - 1][1]), (&0.into(), &records.into()));
        let all = console.get(&format!("/api/v1/traffic{query}")).body;
        assert_eq!(
            (&all["samples"][10][1], &all["samples"][11][1]),
            (&0.into(), &records.into())
        );
        assert_eq!(all["topics"][0], json!({ "name": "events", "records": 2 }));
    }
}

const PARTS: [&str; 2] = [
    "klamm.connect.listeners=http://127.0.0.1:0",
    "klamm.sql.listeners=http://127.0.0.1:0",
];

#[test]
fn without_a_login_connectors_and_queries_can_be_seen_and_not_changed() {
    let broker = Broker::start(&[PORT, PARTS[0], PARTS[1], LOGINS[0], LOGINS[1]]);
    let console = Console::of(&broker);
    assert_eq!(
        console.get("/api/v1/connectors").body,
        json!({ "connectors": [] })
    );
    assert_eq!(console.get("/api/v1/queries").body["queries"], json!([]));
    for (line, body) in [
        ("PUT /api/v1/connectors/c", json!({ "connector.class": "x" })),
        ("POST /api/v1/sql", json!({ "sql": "LIST STREAMS;" })),
        ("POST /api/v1/sql/rows", json!({ "sql": "SELECT 1 FROM s;" })),
    ] {
        assert_eq!(console.call(line, "", &body).status, 403, "{line}");
    }
    assert_eq!(console.get("/api/v1/topics?internal=true").body["count"], 0);
}

#[test]
fn http_users_run_sql_and_connectors() {
    let broker = Broker::start(&[PORT, PARTS[0], PARTS[1], "klamm.http.users=ops:secret"]);
    let console = Console::of(&broker);
    let run = |sql: &str| console.call("POST /api/v1/sql", OPS, &json!({ "sql": sql }));
    let made =
        run("CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='numbers', VALUE_FORMAT='JSON', PARTITIONS=1);");
    assert_eq!(made.status, 200, "{}", made.body);
    assert_eq!(run("INSERT INTO s (n) VALUES (7);").status, 200);
    let wrong = run("SELEKT;");
    assert_eq!(wrong.status, 400);
    assert!(wrong.body["error"].is_string(), "{}", wrong.body);
    let select = json!({ "sql": "SELECT n FROM s EMIT CHANGES LIMIT 1;", "settings": { "auto.offset.reset": "earliest" } });
    let rows = console.call("POST /api/v1/sql/rows", OPS, &select).body;
    assert!(rows.as_str().unwrap().contains("\n[7]\n"), "{rows}");
    let streams = console.call("GET /api/v1/queries", OPS, &Value::Null).body;
    assert_eq!(
        streams["streams"],
        json!([{ "name": "S", "topic": "numbers", "format": "JSON" }])
    );

    let plugins = console
        .call("GET /api/v1/connector-plugins", OPS, &Value::Null)
        .body;
    assert!(plugins["plugins"].as_array().unwrap().len() > 2, "{plugins}");
    let refused = console.call(
        "PUT /api/v1/connectors/c",
        OPS,
        &json!({ "connector.class": "unknown" }),
    );
    assert_eq!(refused.status, 400, "{}", refused.body);
}

#[test]
fn users_and_rules_are_made_and_deleted() {
    let broker = Broker::start(&[
        PORT,
        "klamm.http.users=ops:secret",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ops",
    ]);
    let console = Console::of(&broker);
    let set = console.call("PUT /api/v1/users/bob", OPS, &json!({ "password": "builder" }));
    assert_eq!(set.status, 200, "{}", set.body);
    let users = || console.call("GET /api/v1/users", OPS, &Value::Null).body["users"].clone();
    assert_eq!(users()[0]["user"], "bob");
    assert_eq!(
        console.call("DELETE /api/v1/users/bob", OPS, &Value::Null).status,
        200
    );
    assert_eq!(users(), json!([]));
    let rule = json!({ "principal": "bob", "operation": "read", "resource": "topic", "name": "a b" });
    assert_eq!(console.call("POST /api/v1/rules", OPS, &rule).status, 200);
    let rules = || console.call("GET /api/v1/rules", OPS, &Value::Null).body["rules"].clone();
    assert_eq!(rules()[0]["principal"], "User:bob");
    let same = "DELETE /api/v1/rules?principal=User:bob&operation=read&resource=topic&name=a%20b";
    assert_eq!(console.call(same, OPS, &Value::Null).status, 200);
    assert_eq!(rules(), json!([]));
}

#[test]
fn metrics_and_health_name_no_topic_or_group_to_a_visitor_without_the_right() {
    let broker = Broker::start(&[
        PORT,
        "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms=SCRAM-SHA-512",
        "klamm.users=SCRAM-SHA-512=[name=alice,password=wonderland]",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
        "group.initial.rebalance.delay.ms=0",
    ]);
    let console = Console::of(&broker);
    klamm(&broker, "produce hidden-topic", "a\nb\n");
    let consume = "consume hidden-topic --group hidden-group --from-beginning --max-messages 1";
    klamm(&broker, consume, "");
    let alice = console.sign_in("alice", "wonderland").ok().unwrap();
    let text = |path: &str, headers: &str| {
        let response = console.call(&format!("GET {path}"), headers, &Value::Null);
        assert_eq!(response.status, 200);
        response.body.to_string()
    };
    let has_names =
        |headers: &str| ["/metrics", "/metrics/kafka"].map(|path| text(path, headers).contains("hidden-"));
    let has_chart = |headers: &str| !text("/history?group=hidden-group", headers).contains("null");
    // A request through a proxy counts as one from another machine.
    let remote = "X-Forwarded-For: 192.0.2.1\r\n";
    assert_eq!(has_names(""), [true; 2], "no rule says otherwise yet");
    assert_eq!(has_names(remote), [false; 2], "no listener admits it");
    let began = std::time::Instant::now();
    while !has_chart("") {
        assert!(began.elapsed() < PATIENCE, "the first sample is taken");
    }

    klamm(&broker, "acl allow ANONYMOUS all --cluster", "");
    assert_eq!((has_names(""), has_names(&alice)), ([true; 2], [false; 2]));
    klamm(&broker, "acl allow ANONYMOUS describe --cluster", "");
    assert_eq!(has_names(remote), [true; 2], "a rule names exactly this right");
    klamm(&broker, "acl allow bob describe --group hidden-group", "");
    assert!(!has_chart(&alice));
    klamm(&broker, "acl allow alice describe --group hidden-group", "");
    assert!(has_chart(&alice));

    let deny = json!({ "permission": "deny", "principal": "ANONYMOUS", "operation": "describe", "resource": "cluster" });
    klamm(&broker, "acl allow alice alter --cluster", "");
    assert!(console.call("POST /api/v1/rules", &alice, &deny).status < 300);
    assert_eq!((has_names(remote), has_names("")), ([false; 2], [false; 2]));
    assert!(!has_chart(remote));
    klamm(&broker, "acl allow alice describe --topic hidden-topic", "");
    let has_traffic = |headers| !text("/history/traffic?topic=hidden-topic", headers).contains("null");
    assert_eq!([remote, "", &alice].map(has_traffic), [false, false, true]);
    assert!(text("/metrics", remote).contains("klamm_produced_records_total"));
    assert!(text("/metrics", remote).contains("klamm_names_hidden 1"));
    assert!(text("/health/ready", remote).contains("KlammNamesHidden"));
    assert!(!text("/health/ready", &alice).contains("KlammNamesHidden"));
    broker.next_line_with("a scrape gets no series");
}

/// [`Console::call`] compares each response with the description; the other tests do that for changes.
#[test]
fn every_response_to_a_get_is_as_openapi_describes_it() {
    let broker = Broker::start(&[
        PORT,
        "klamm.http.users=ops:secret",
        "klamm.sql.listeners=http://127.0.0.1:0",
        "klamm.connect.listeners=http://127.0.0.1:0",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS;User:ops",
        "group.initial.rebalance.delay.ms=0",
    ]);
    let console = Console::of(&broker);
    klamm(&broker, "produce x --header a=b", "a\n");
    klamm(&broker, "consume x --group x --from-beginning --until-end", "");
    klamm(&broker, "acl allow x read --topic x", "");
    let stream = "CREATE STREAM a (b INT) WITH (KAFKA_TOPIC='x', VALUE_FORMAT='JSON'); CREATE STREAM c AS SELECT * FROM a;";
    let sink = json!({ "connector.class": "JdbcSinkConnector", "connection.url": "jdbc:postgresql://127.0.0.1:1/x", "connection.user": "x", "topics": "x" });
    for (line, body) in [
        ("PUT /api/v1/users/x", json!({ "password": "x" })),
        ("POST /api/v1/schemas/x", json!({ "schema": "\"string\"" })),
        ("POST /api/v1/sql", json!({ "sql": stream })),
        ("PUT /api/v1/connectors/x", sink),
    ] {
        let response = console.call(line, OPS, &body);
        assert!(response.status < 300, "{line}: {}", response.body);
    }
    for path in described::paths_to_get() {
        let step = |step| match step {
            "{id}" => "1",
            "{class}" => "JdbcSinkConnector",
            "reset" => "reset?to=start",
            name if name.starts_with('{') => "x",
            word => word,
        };
        let path = path.split('/').map(step).collect::<Vec<_>>().join("/");
        let response = console.call(&format!("GET {path}"), OPS, &Value::Null);
        assert_eq!(response.status, 200, "{path}: {}", response.body);
    }
}
