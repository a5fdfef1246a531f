"""The brokers' users at the HTTP ports. alice may use the topics that begin with `open`; `payroll` is the admin's."""

import json
import os
import re
import sqlite3
import subprocess
from contextlib import closing
from urllib.parse import quote

import https
import pytest
from credentials import SECURITY, Authority
from https import User, statement

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs a Klamm of its own"
)

# What only the admin may see: a value, a column, a field of a schema, and a connector's setting.
SECRETS = ("millions", "salary", "bonus", "hush")
AVRO = json.dumps({"type": "record", "name": "Pay", "fields": [{"name": "bonus", "type": "int"}]})
REMOTE = {"X-Forwarded-For": "192.0.2.1"}
TEXT = {f"{side}.converter": "org.apache.kafka.connect.storage.StringConverter" for side in ("key", "value")}


def klamm(broker, words, given=""):
    command = [broker.binary, *words.split(), "--bootstrap", broker.bootstrap]
    return subprocess.run(command, input=given, text=True, check=True, stdout=subprocess.PIPE, timeout=60).stdout


def sink(topic, database):
    return {"connector.class": "ProgramSink", "program": "sqlite.py", "database": str(database), "topics": topic, **TEXT}


def stored(database):
    if not database.exists():
        return ""
    with closing(sqlite3.connect(database, timeout=60)) as connection:
        return "\n".join(connection.iterdump())


def failure(user, connector):
    status = user.done("connect", "GET", f"/connectors/{connector}/status")
    return " ".join(task.get("trace", "") for task in status["tasks"] if task["state"] == "FAILED")


@pytest.fixture(scope="module")
def broker(tmp_path_factory, provider):
    folder = tmp_path_factory.mktemp("http-users")
    authority = Authority(folder)
    keys = authority.broker_settings()
    settings = {
        **keys,
        **https.listeners(),
        "klamm.sql.listeners": "http://127.0.0.1:0,https://127.0.0.1:0",
        "klamm.http.keystore.location": keys["ssl.keystore.location"],
        "klamm.http.truststore.location": authority.certificate,
        "listener.name.mutual.ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:^CN=(.*)$/$1/",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512,OAUTHBEARER",
        "listener.name.login.plain.sasl.jaas.config": f'{SECURITY}.plain.PlainLoginModule required user_admin="root-pw";',
        "sasl.oauthbearer.jwks.endpoint.url": provider.url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "klamm.users": "SCRAM-SHA-512=[name=alice,password=wonderland];SCRAM-SHA-512=[name=bob,password=builder]",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:admin",
        "klamm.audit.file": folder / "audit.log",
        "transaction.state.log.num.partitions": 2,
    }
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CONNECT_PROGRAM_PATH", str(brokers.ROOT / "platform/connect/examples/programs"))
        patch.setenv("CONNECT_OFFSET_STORAGE_PARTITIONS", "1")
        broker = brokers.with_listeners(brokers.Klamm, {"LOGIN": "SASL_PLAINTEXT", "MUTUAL": "SSL"}, **settings)
        try:
            broker.folder, broker.authority = folder, authority
            for words in ("all --topic open --prefix", "alter --group connect-cluster"):
                klamm(broker, f"acl allow alice {words}")
            klamm(broker, "acl allow Group:ops describe --topic payroll")
            admin = User(broker, "admin:root-pw")
            admin.done("registry", "POST", "/subjects/payroll-value/versions", {"schema": AVRO})
            admin.sql("""
                CREATE STREAM wages (who STRING KEY, salary STRING) WITH (KAFKA_TOPIC='payroll', FORMAT='JSON', PARTITIONS=1);
                CREATE TABLE latest (who STRING PRIMARY KEY, salary STRING) WITH (KAFKA_TOPIC='payroll', FORMAT='JSON');
                CREATE STREAM heads WITH (KAFKA_TOPIC='open-heads') AS SELECT who, 1 AS one FROM wages WHERE salary > '';
                CREATE STREAM faulty WITH (KAFKA_TOPIC='payroll-faulty') AS SELECT who, CAST(salary AS INT) AS n FROM wages;
                INSERT INTO wages VALUES ('boss', 'millions');
                DESCRIBE ksql_processing_log;""")
            # The node now has a copy of the table.
            assert admin.select("SELECT salary FROM latest;") == (200, [["millions"]])
            admin.done("connect", "PUT", "/connectors/export/config", sink("payroll", folder / "hush.db"))
            eventually(lambda: "millions" in stored(folder / "hush.db"), "the admin's connector works")
            yield broker
            broker.stop()  # or it would remove the files of deleted topics meanwhile
            kept = [broker.log, folder / "audit.log", *(file for file in broker.log_dir.glob("*/*.log") if file.is_file())]
            for file in kept:
                assert not re.search(rb"panicked|wonderland|root-pw", file.read_bytes()), file
        finally:
            broker.remove()


def routes():
    """Each path of each port, from the routers' source, so that a new one is tried too."""
    folders = {
        "registry": ["platform/registry/src/rest"],
        "sql": ["platform/sql/src/server"],
        "connect": ["platform/connect/runtime/src"],
        "admin": ["klamm/src/admin"],
    }
    for port, (folder,) in folders.items():
        text = "".join(file.read_text() for file in (brokers.ROOT / folder).glob("*.rs"))
        paths = set(re.findall(r'\.route\(\s*"(/[^"]*)"', text))
        assert len(paths) >= 6, port
        if port == "admin":
            paths |= set(json.loads((brokers.ROOT / "platform/console/openapi.json").read_text())["paths"])
        yield from ((port, path) for path in sorted(paths))


def assert_tells_nothing(request, text):
    """An answer may repeat the name of the topic that its request has."""
    for word in (*SECRETS, "payroll"):
        assert word in str(request) or word not in text.lower(), (request, text)


def assert_is_unchanged(broker):
    admin = User(broker, "admin:root-pw")
    assert admin.done("registry", "GET", "/subjects/payroll-value/versions") == [1]
    assert admin.done("connect", "GET", "/connectors/export/status")["connector"]["state"] == "RUNNING"
    assert admin.select("SELECT salary FROM wages;") == (200, [["millions"]])
    states = {query["sinks"][0]: query["state"] for query in admin.sql("SHOW QUERIES;")[0]["queries"]}
    assert (states["HEADS"], states["FAULTY"]) == ("RUNNING", "RUNNING")


def test_no_route_of_any_port_tells_of_a_forbidden_topic(broker):
    alice, admin = User(broker, "alice:wonderland"), User(broker, "admin:root-pw")
    accepts = {"Confluent-Accept-Unknown-Properties": "true"}
    guid = User(broker, "admin:root-pw", headers=accepts).done("registry", "GET", "/schemas/ids/1")["guid"]
    names = {
        "subject": "payroll-value", "guid": guid, "topic": "payroll", "name": "export", "connector": "export",
        "group": "connect-export", "task": "0", "class": "ProgramSink", "*command": "stream/HEADS/create", "user": "admin",
    }  # fmt: skip
    bodies = [{}, {"schema": '"int"'}, {"sql": "SHOW QUERIES EXTENDED; SHOW TOPICS;"}, {"sql": "SELECT * FROM latest;"}]
    telling = set()
    for port, route in routes():
        path = re.sub(r"\{(.*?)\}", lambda name: names.get(name[1], "1"), route)
        path += "?expand=info&expand=status" * (route == "/connectors")
        if re.search("|".join((*SECRETS, "payroll")), admin.ask(port, *(("POST", path, bodies[2]) if port == "sql" else ("GET", path)))[1].lower()):
            telling.add(port)
        changes = [("POST", body) for body in bodies] + [("PUT", {}), ("PATCH", {}), ("DELETE", None)]
        for method, body in [("GET", None), *changes]:
            assert_tells_nothing((method, path, body), alice.ask(port, method, path, body)[1])
    assert telling == set(https.NAMES), "the same requests tell the admin"
    assert_is_unchanged(broker)


def test_no_statement_tells_of_a_forbidden_topic_or_changes_its_queries(broker):
    alice = User(broker, "alice:wonderland")
    queries = User(broker, "admin:root-pw").sql("SHOW QUERIES;")[0]["queries"]
    faulty = next(query["id"] for query in queries if query["sinks"] == ["FAULTY"])
    allowed = [
        "SHOW ALL TOPICS;", "SHOW STREAMS EXTENDED;", "SHOW TABLES EXTENDED;", "SHOW QUERIES EXTENDED;", "DESCRIBE heads EXTENDED;",
        "CREATE STREAM own (x STRING) WITH (KAFKA_TOPIC='open-own', FORMAT='JSON', PARTITIONS=1);",
    ]  # fmt: skip
    refused = [
        "SELECT * FROM wages;", "SELECT * FROM latest;", "PRINT payroll FROM BEGINNING LIMIT 1;", "DESCRIBE wages;",
        "SELECT * FROM ksql_processing_log;", "PRINT '_confluent-ksql-default__command_topic' FROM BEGINNING LIMIT 1;",
        "SELECT * FROM own JOIN latest ON x = who EMIT CHANGES LIMIT 1;", "EXPLAIN SELECT * FROM wages;", f"EXPLAIN {faulty};",
        f"TERMINATE {faulty};", "PAUSE ALL;", "DROP STREAM IF EXISTS faulty;", "DROP TABLE latest DELETE TOPIC;",
        "ALTER STREAM wages ADD COLUMN x INT;", "INSERT INTO wages VALUES ('x', 'y');", "INSERT INTO own SELECT who AS x FROM wages;",
        "CREATE STREAM copy WITH (KAFKA_TOPIC='open-copy') AS SELECT * FROM wages;",
        "CREATE STREAM forged WITH (KAFKA_TOPIC='payroll') AS SELECT * FROM own;",
        "CREATE STREAM again (x STRING) WITH (KAFKA_TOPIC='payroll', FORMAT='JSON');",
        "CREATE OR REPLACE STREAM wages (x STRING) WITH (KAFKA_TOPIC='open-own', FORMAT='JSON');",
        "CREATE STREAM inferred WITH (KAFKA_TOPIC='payroll', VALUE_FORMAT='AVRO');",
        "CREATE STREAM by_id WITH (KAFKA_TOPIC='open-own', VALUE_FORMAT='AVRO', VALUE_SCHEMA_ID=1);",
        "ASSERT SCHEMA ID 1;", "ASSERT SCHEMA SUBJECT 'payroll-value' ID 1 TIMEOUT 1 MILLISECONDS;", "ASSERT TOPIC `payroll`;",
    ]  # fmt: skip
    for text in allowed + refused:
        is_query = text.startswith(("SELECT", "PRINT"))
        status, answer = alice.ask("sql", "POST", "/query" if is_query else "/ksql", statement(text))
        assert (status == 200) == (text in allowed) and "Syntax" not in answer, (text, answer)
        assert_tells_nothing(text, answer)
        through_console = alice.ask("admin", "POST", "/api/v1/sql" + "/rows" * is_query, {"sql": text})
        assert text in allowed or through_console[0] != 200, through_console
        assert_tells_nothing(text, through_console[1])
    answer = alice.ask("sql", "POST", "/inserts-stream", '{"target": "wages"}\n{"who": "x", "salary": "y"}')[1]
    assert '"error"' in answer and "payroll" not in answer
    assert_is_unchanged(broker)


def test_a_user_who_only_reads_declares_nothing_that_others_share(broker):
    klamm(broker, "user set reader", "pw\n")
    klamm(broker, "acl allow reader read --topic open-heads")
    reader, alice = User(broker, "reader:pw"), User(broker, "alice:wonderland")
    for name, rest in [("STREAM squatted", "(one INT) WITH (KAFKA_TOPIC='open-heads', VALUE_FORMAT='JSON')"), ("TYPE squatted", "AS INT")]:
        status, refusal = reader.ask("sql", "POST", "/ksql", statement(f"CREATE {name} {rest};"))
        assert status == 400 and "may write to no topic" in refusal
        alice.sql(f"CREATE {name} {rest}; DROP {name};")
    assert reader.select("SELECT one FROM heads;") == (200, [[1]])


def test_no_alias_reference_or_context_leads_to_a_forbidden_schema(broker):
    alice = User(broker, "alice:wonderland")
    alice.done("registry", "PUT", "/config/open-alias", {"alias": "payroll-value"})
    # Each context counts its own ids.
    assert alice.done("registry", "POST", f"/subjects/{quote(':.mine:open')}/versions", {"schema": '"int"'})["id"] == 1
    assert alice.done("registry", "GET", "/contexts/.mine/schemas/ids/1")["schema"] == '"int"'
    referring = {"schema": '["null", "Pay"]', "references": [{"name": "Pay", "subject": "payroll-value", "version": 1}]}
    for request in [
        ("GET", "/subjects/open-alias/versions/1"),
        ("DELETE", "/subjects/open-alias"),
        ("GET", "/schemas/ids/1"),
        ("POST", "/subjects/open-referring/versions", referring),
    ]:
        status, answer = alice.ask("registry", *request)
        assert status == 403, (request, answer)
        assert_tells_nothing(request, answer)


def test_a_user_is_known_by_password_token_or_certificate(broker, provider):
    def topics(user):
        status, answer = user.ask("sql", "POST", "/ksql", statement("SHOW TOPICS;"))
        return {"payroll", "open-heads"} & set(re.findall(r'"name":"(.*?)"', answer)) if status == 200 else status

    secured = {"authority": broker.authority.certificate, "certificate": broker.authority.issue("alice")}
    assert topics(User(broker, "alice:wonderland", headers=REMOTE)) == {"open-heads"}
    assert topics(User(broker, **secured)) == {"open-heads"}
    assert topics(User(broker, token=provider.token(sub="carol", groups=["ops"]))) == {"payroll"}
    assert topics(User(broker, "bob:builder")) == set()
    assert topics(User(broker)) == {"payroll", "open-heads"}, "a listener admits this machine, and ANONYMOUS is a super user"
    for stranger in [{"login": "alice:builder"}, {"login": "eve:x"}, {"token": provider.token(exp=1)}, {"headers": REMOTE}]:
        assert topics(User(broker, **stranger)) == 401, stranger
    assert User(broker, "bob:builder", headers=REMOTE).done("admin", "GET", "/api/v1/session")["user"] == "bob"

    with User(broker).open("admin", "POST", "/api/v1/session", {"user": "alice", "password": "wonderland"}) as answer:
        signed_in = User(broker, headers={"Cookie": answer.headers["set-cookie"].split(";")[0], **REMOTE})
    assert {stream["topic"][:4] for stream in signed_in.done("admin", "GET", "/api/v1/queries")["streams"]} == {"open"}
    for subject, status in [("open-console", 201), ("payroll-value", 403)]:
        assert signed_in.ask("admin", "POST", f"/api/v1/schemas/{subject}", {"schema": '"long"'})[0] == status


def test_a_session_has_the_name_that_the_broker_checked(broker):
    klamm(broker, "acl allow User:* write --topic common")
    klamm(broker, "acl deny alice all --topic common")
    assert User(broker, "bob:builder").ask("admin", "POST", "/api/v1/schemas/common-value", {"schema": '"long"'})[0] == 201
    for name in ("alice", "alice ", "\talice", "alice\u00a0"):
        with User(broker).open("admin", "POST", "/api/v1/session", {"user": name, "password": "wonderland"}) as answer:
            signed_in = User(broker, headers={"Cookie": answer.headers["set-cookie"].split(";")[0], **REMOTE})
        assert signed_in.ask("admin", "POST", "/api/v1/schemas/common-value", {"schema": '"long"'})[0] == 403, name
        assert signed_in.done("admin", "GET", "/api/v1/session")["user"] == "alice"


def test_connectors_need_a_right_of_their_own_and_get_no_more_than_their_owner(broker):
    alice, bob = User(broker, "alice:wonderland"), User(broker, "bob:builder")
    klamm(broker, "acl allow bob all --group *")
    status, answer = bob.ask("connect", "PUT", "/connectors/his/config", sink("open-heads", broker.folder / "his.db"))
    assert status == 403 and "ALTER on GROUP connect-cluster" in answer
    stealing = sink("payroll", broker.folder / "stolen.db")
    assert alice.ask("connect", "PUT", "/connectors/export/config", stealing)[0] == 404
    assert alice.ask("connect", "POST", "/connectors", {"name": "export", "config": stealing})[0] == 409
    assert alice.ask("connect", "PUT", "/connectors/thief/config", {**stealing, "klamm.owner": "{}"})[0] == 400
    (broker.folder / "lines").write_text("forged\n")
    source = {"connector.class": "ProgramSource", "program": "lines.py", "file": str(broker.folder / "lines")}
    for name, settings in [("thief", stealing), ("forger", {**source, "topic": "connect-offsets"})]:
        alice.done("connect", "PUT", f"/connectors/{name}/config", settings)
        # A change by a user with more rights does not add any.
        User(broker).done("connect", "PATCH", f"/connectors/{name}/config", {"tasks.max": "1"})
        eventually(lambda name=name: "lacks the right" in failure(alice, name), f"{name} fails")
        assert "klamm.owner" not in alice.ask("connect", "GET", "/connectors?expand=info&expand=status")[1]
        assert bob.done("connect", "GET", "/connectors") == []
        alice.done("connect", "DELETE", f"/connectors/{name}")
    assert "millions" not in stored(broker.folder / "stolen.db")


def test_a_query_needs_its_owner_s_right_to_a_source_with_the_name_of_an_internal_topic(broker):
    alice, topic = User(broker, "alice:wonderland"), "_confluent-ksql-default_query_OTHER-rows"
    klamm(broker, f"topic create {topic}")
    klamm(broker, f"acl allow alice read --topic {topic}")
    alice.sql(f"""
        CREATE STREAM inner_rows (n INT) WITH (KAFKA_TOPIC='{topic}', VALUE_FORMAT='DELIMITED');
        CREATE STREAM taken WITH (KAFKA_TOPIC='open-taken') AS SELECT * FROM inner_rows;""")
    klamm(broker, f"produce {topic}", "1\n")
    eventually(lambda: alice.select("SELECT * FROM taken;") == (200, [[1]]), "the query runs")
    klamm(broker, f"acl deny alice read --topic {topic}")
    klamm(broker, f"produce {topic}", "2\n")
    admin = User(broker, "admin:root-pw")
    states = lambda: {query["sinks"][0]: query["state"] for query in admin.sql("SHOW QUERIES;")[0]["queries"]}
    eventually(lambda: states()["TAKEN"] == "ERROR", "the query stops")
    assert alice.select("SELECT * FROM taken;") == (200, [[1]])
    admin.sql("DROP STREAM taken DELETE TOPIC; DROP STREAM inner_rows;")


def test_a_statement_about_a_connector_has_the_rights_of_its_sender(broker):
    alice, bob = User(broker, "alice:wonderland"), User(broker, "bob:builder")
    settings = ", ".join(f"'{name}'='{value}'" for name, value in sink("payroll", broker.folder / "stated.db").items())
    create = f"CREATE SINK CONNECTOR stated WITH ({settings});"
    for port, path, body in [("sql", "/ksql", statement(create)), ("admin", "/api/v1/sql", {"sql": create})]:
        status, answer = bob.ask(port, "POST", path, body)
        assert status == 403 and "ALTER on GROUP connect-cluster" in answer
    alice.sql(create)
    eventually(lambda: "lacks the right" in failure(alice, "STATED"), "it may not read the topic")
    assert [[one["name"] for one in user.sql("SHOW CONNECTORS;")[0]["connectors"]] for user in (alice, bob)] == [["STATED"], []]
    for verb in ("DESCRIBE", "DROP"):
        assert alice.ask("sql", "POST", "/ksql", statement(f"{verb} CONNECTOR `export`;"))[0] == 404
    alice.sql("DROP CONNECTOR stated;")


def test_queries_and_connectors_act_as_their_owner_after_a_restart_until_the_right_is_gone(broker):
    bob, lines, database = User(broker, "bob:builder"), broker.folder / "bob.txt", broker.folder / "bob.db"
    rights = ["create,write,describe-configs --topic bob --prefix", "read --topic bob-in", "read --topic bob-counts"]
    for words in [*rights, "alter --group connect-cluster"]:
        klamm(broker, f"acl allow bob {words}")
    bob.sql("""
        CREATE STREAM words (word STRING) WITH (KAFKA_TOPIC='bob-in', VALUE_FORMAT='DELIMITED', PARTITIONS=1);
        CREATE TABLE counts WITH (KAFKA_TOPIC='bob-counts', VALUE_FORMAT='AVRO') AS SELECT word, COUNT(*) AS n FROM words GROUP BY word;""")
    lines.write_text("one\n")
    source = {"connector.class": "ProgramSource", "program": "lines.py", "file": str(lines), "topic": "bob-in", **TEXT}
    bob.done("connect", "PUT", "/connectors/in/config", source)
    bob.done("connect", "PUT", "/connectors/out/config", sink("bob-in", database))

    def has_arrived(word):
        return word in stored(database) and [word, 1] in bob.select("SELECT * FROM counts;")[1]

    def state():
        return bob.sql("SHOW QUERIES;")[0]["queries"][0]["state"]

    eventually(lambda: has_arrived("one"), "the first line")
    broker.stop()
    broker.start()
    assert bob.ask("sql", "POST", "/ksql", statement("DROP TABLE IF EXISTS latest;"))[0] == 400, "before the node knows it"
    with open(lines, "a") as file:
        file.write("two\n")
    eventually(lambda: has_arrived("two"), "a line after the restart")

    with bob.open("sql", "POST", "/query-stream", statement("SELECT * FROM words EMIT CHANGES;")) as pushed:
        assert [pushed.readline() for _ in range(3)][1:] == [b'["one"]\n', b'["two"]\n']
        klamm(broker, "acl deny bob read --topic bob-in")
        assert "AUTHORIZATION_FAILED" in pushed.read().decode()
    eventually(lambda: state() == "ERROR" and failure(bob, "out"), "the query and the sink stop")
    klamm(broker, "acl deny bob read --topic bob-counts")
    assert bob.select("SELECT * FROM counts;")[0] == 403
    assert not failure(bob, "in")
    klamm(broker, "acl deny bob alter --group connect-cluster")
    eventually(lambda: "lacks the right ALTER" in failure(bob, "in"), "the source stops")
    bob.done("connect", "DELETE", "/connectors/in")
    bob.sql("DROP TABLE counts;")

    def audited():
        entries = [json.loads(line) for line in (broker.folder / "audit.log").read_text().split("\n")[:-1]]
        return {(entry["request"], entry.get("what") or entry.get("name")) for entry in entries if entry.get("principal") == "User:bob"}

    wanted = {("SQL", "table/COUNTS/drop"), ("SQL", "bob-counts"), ("Connect", "PUT /connectors/in/config"), ("CreateTopics", "topic bob-in")}
    wanted.add(("SchemaRegistry", "POST /subjects/bob-counts-value/versions"))
    eventually(lambda: wanted <= audited(), "the audit log names the user")


def test_a_query_obeys_a_limit_that_its_owner_may_not_read(broker):
    bob, admin = User(broker, "bob:builder"), User(broker, "admin:root-pw")
    klamm(broker, "topic create wide-in --partitions 1 --config max.message.bytes=2000000")
    klamm(broker, "topic create wide-out --partitions 1")
    klamm(broker, "acl allow bob read,write --topic wide- --prefix")
    bob.sql("CREATE STREAM wide (text STRING) WITH (KAFKA_TOPIC='wide-in', VALUE_FORMAT='JSON');")
    rows = "\n".join(map(json.dumps, [{"target": "wide"}, {"text": "x" * 1_200_000}, {"text": "last"}]))
    assert "error" not in admin.ask("sql", "POST", "/inserts-stream", rows)[1]
    create = "SET 'ksql.fail.on.production.error'='false'; CREATE STREAM wider WITH (KAFKA_TOPIC='wide-out') AS SELECT * FROM wide;"
    query = bob.sql(create)[0]["commandStatus"]["queryId"]
    eventually(lambda: bob.select("SELECT LEN(text) FROM wider;") == (200, [[4]]), "the large row is skipped")
    eventually(lambda: "unwritable" in str(bob.sql(f"EXPLAIN {query};")), "it is counted")
    klamm(broker, "config set --topic wide-out max.message.bytes=2000000")
    bob.sql("CREATE STREAM whole WITH (KAFKA_TOPIC='wide-out') AS SELECT * FROM wide WHERE LEN(text) > 1000000;")
    eventually(lambda: bob.select("SELECT LEN(text) FROM wider;") == (200, [[4], [1_200_000]]), "a row within the limit is written")
    # More than a query keeps unacknowledged, through a topic for repartitioning and a changelog.
    rows = "\n".join(map(json.dumps, [{"target": "wide"}, *({"text": letter * 200_000} for letter in "abcdefghijkl")]))
    assert "error" not in admin.ask("sql", "POST", "/inserts-stream", rows)[1]
    klamm(broker, "topic create wide-counts --partitions 1")
    grouping = "SELECT SUBSTRING(text, 1, 1) AS letter, LATEST_BY_OFFSET(text) AS text FROM wide WHERE LEN(text) = 200000 GROUP BY SUBSTRING(text, 1, 1)"
    bob.sql(f"SET 'auto.offset.reset'='earliest'; CREATE TABLE widest WITH (KAFKA_TOPIC='wide-counts') AS {grouping};")
    eventually(lambda: bob.select("SELECT LEN(text) FROM widest;") == (200, [[200_000]] * 12), "each key has its row")
    assert "cannot raise" not in broker.said_since_start()
    bob.sql("DROP TABLE widest; DROP STREAM whole; DROP STREAM wider; DROP STREAM wide;")


def test_deleting_a_row_needs_the_right_to_write_its_table(broker):
    admin, alice = User(broker, "admin:root-pw"), User(broker, "alice:wonderland")
    admin.sql("""CREATE STREAM votes (who STRING KEY, n INT) WITH (KAFKA_TOPIC='votes', FORMAT='JSON', PARTITIONS=1);
        CREATE TABLE tally WITH (KAFKA_TOPIC='tally') AS SELECT who, COUNT(*) AS n FROM votes GROUP BY who;
        INSERT INTO votes VALUES ('ann', 1);""")
    eventually(lambda: admin.select("SELECT n FROM tally;") == (200, [[1]]), "the row is counted")
    delete = statement("DELETE FROM tally WHERE who = 'ann';")
    assert "unknown table" in alice.ask("sql", "POST", "/ksql", delete)[1]
    klamm(broker, "acl allow alice read --topic tally")
    eventually(lambda: "lacks the right" in alice.ask("sql", "POST", "/ksql", delete)[1], "she sees the table, and may not write it")
    assert admin.select("SELECT n FROM tally;") == (200, [[1]])
    klamm(broker, "acl allow alice write --topic tally")
    eventually(lambda: alice.ask("sql", "POST", "/ksql", delete)[0] == 200, "she may delete the row")
    assert admin.select("SELECT n FROM tally;") == (200, [])
    admin.sql("DROP TABLE tally; DROP STREAM votes;")


def test_the_operations_of_the_console_need_their_users_rights(broker):
    alice = User(broker, "alice:wonderland")
    cluster = alice.done("admin", "GET", "/api/v1/operations")["cluster"]
    for method, path, body in [
        ("PUT", "quotas", {"entity": {"user": "bob"}, "quota": "producer_byte_rate", "value": 1}),
        ("POST", "reassignments", {"topic": "open-heads", "replicas": {"0": [1]}}),
        ("POST", "backup", {"action": "sync"}),
    ]:
        assert alice.ask("admin", method, f"/api/v1/operations/{path}", {"cluster": cluster, **body})[0] == 403, path
