"""The commands of the pages for users and operators do what the pages say, with the ports that they name."""

import shutil
import socket

import pytest
from databases import Postgres, program
from reader import Reader, Terminal, commands, inline, settings

from broker import ROOT

# Pages whose commands need more than one machine's loopback has, and the tests that take the same steps.
ELSEWHERE = {
    "operate/standby.md": "tests/clients/mirror/test_standby.py",
    "use/testing.md": "packaging/test",
    "use/java.md": "tests/clients/manual/long_java.py",
    **{f"use/connect-{name}.md": "tests/clients/connect" for name in ("files", "java", "jdbc", "postgres", "s3", "search")},
    "use/flink-spark.md": "tests/clients/engines",
    "operate/backup.md": "tests/clients/cluster/test_backup.py",
    "operate/install.md": "packaging/test",
    "operate/kubernetes.md": "packaging/kubernetes/test",
    "operate/kubernetes-security.md": "packaging/kubernetes/test_pods_logins",
    "operate/migration.md": "tests/clients/takeover",
    "operate/strimzi.md": "packaging/kubernetes/test_handover",
}
READ = set()


def page(name):
    READ.add(name)
    return pytest.mark.parametrize("reader", [name], indirect=True)


@pytest.fixture
def reader(request, tmp_path):
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        pytest.skip("the manual's ports need a network namespace: run tests/suites.py manual as root")
    reader = Reader(request.param, tmp_path)
    try:
        yield reader
    finally:
        reader.close()
    assert reader.left == []


def test_every_page_with_commands_is_tried():
    pages = [f"{part}/{file.name}" for part in ("use", "operate") for file in (ROOT / "docs" / part).glob("*.md")]
    assert {name for name in pages if any(commands(name))} == READ | ELSEWHERE.keys()
    assert all((ROOT / test).exists() for test in ELSEWHERE.values())


class Shop(Postgres):
    database, password = "shop", "secret"

    def prepare(self):
        self.port = 5432
        super().prepare()


@pytest.fixture
def shop(reader):
    shop = Shop()
    yield shop
    shop.remove()


@page("use/tutorial.md")
def test_tutorial(reader, shop):
    reader.serve()
    # This suite's environment has both packages, and its namespace no way to an index.
    reader.take("python3 -m venv")
    reader.take("pip install")
    reader.run("KafkaProducer")
    # On a busy machine the program may give up before its group has formed.
    assert len(reader.wait(reader.take("KafkaConsumer")).splitlines()) == 14
    assert "user-events" in reader.run("group lag")
    reader.run("CREATE STREAM user_events")
    reader.wait(reader.take("FROM user_activity"), " 13 ")
    reader.wait(reader.take("FROM suspicious_activity"), "123")
    reader.through("named_purchases AS")
    reader.through("FROM named_purchases")
    reader.take("pip install")
    reader.through("table sync")
    assert "Grace" in reader.wait(reader.take("load_catalog"), "Ada")


@page("use/tables.md")
def test_tables(reader):
    reader.serve()
    assert "running" in reader.through("table list")
    reader.wait(reader.take("load_catalog"), "[b'4', b'5']")
    reader.through("table sync clicks")
    reader.wait(reader.take("selected_fields"), "[{'page': '/cart', 'user': {'id': 7}}]")
    assert "topic" in reader.through("table erase")


NO_DELAY = "klamm --override group.initial.rebalance.delay.ms=0"


@page("use/producing.md")
def test_producing(reader):
    reader.serve()
    assert "partition 0, offset 0" in reader.run("json.dumps")
    assert "by key: partition 2" in reader.through("murmur2_random")
    assert "stored at offset 1" in reader.run("enable.idempotence")
    assert "0 messages are left" in reader.run("linger.ms")
    reader.run("LogAppendTime")


@page("use/consuming.md")
def test_consuming(reader):
    reader.serve(NO_DELAY)
    assert "2 chair [('source', b'shop')]" in reader.through("billing")
    assert "last message: b'chair'" in reader.run("offsets_for_times")
    assert "first: None b'lamp' orders 0" in reader.run("on_assign")
    assert "lamp\ndesk\nchair" in reader.run("enable.partition.eof")
    assert "next: b'desk'" in reader.run("consumer.pause")
    assert "desk (error=sold out)" in reader.through("consume orders-dlq")
    assert "committed 3 lag 0" in reader.run("AdminClient")
    assert "committed 3 True" in reader.run("KafkaConsumer")


@page("use/sql-examples.md")
def test_sql_examples(reader):
    reader.serve()
    reader.wait("curl localhost:8088/info")
    assert ["2", "Linz", "desk", "10:40"] in rows(reader.through("first_item"))
    assert ["ann", "1", "lamp", "shop"] in rows(reader.through("DELIMITED"))
    reader.run("CREATE TABLE total")
    reader.wait(reader.take("consume large-orders"), 'ann {"ID":3,"AMOUNT":45}')
    for source, text in ("order_items", "chair"), ("total", "N\n3"), ("customers", "65"), ("hourly", "45"), ("paid", "bob"):
        reader.wait(reader.take(f"FROM {source}"), text)
    reader.run("HAVING")
    reader.run("EMIT FINAL")
    reader.wait('klamm sql "SELECT * FROM closed"', "bob")
    assert "ann@example.com" in reader.run("LEFT JOIN people")
    assert '[2,"bob"]' in reader.through("query-stream")
    reader.run("DROP STREAM")


@page("use/connect-examples.md")
def test_connect_examples(reader, shop):
    reader.serve(NO_DELAY)
    reader.wait("curl localhost:8083/connectors")
    reader.through("connector set shop")
    reader.wait(reader.take("consume shop.public.customers"), '"after":{"id":1,"name":"Ada"}')
    reader.through("connector set products")
    reader.wait(reader.take("consume db-products"), '1 {"id":1,"name":"lamp","updated_at":')
    reader.through("DELETE FROM customers")
    assert "full_name" in reader.wait(reader.take("FROM customers_copy"), "Grace\n(1 row)")
    reader.wait("curl localhost:8088/info")
    reader.through("connector set visits")
    reader.wait(reader.take("FROM visits"), "7 | /pricing")
    reader.through("not Avro")
    reader.wait(reader.take("consume copy-dlq"), "not Avro")
    reader.through("connector stop")
    reader.wait(reader.take("copy/offsets"), "reset")
    reader.run("connector resume")

    # The page about PostgreSQL begins with the same connector, but writes JSON.
    reader.do(next(commands("use/connect-postgres.md")))
    insert = """psql $SHOP -c "INSERT INTO customers SELECT max(id) + 1, 'Kim' FROM customers" """
    reader.wait(f"{insert} && klamm consume shop.public.customers --from-beginning --until-end", '"name":"Kim"')


@page("use/cli.md")
def test_command_line(reader):
    reader.serve()
    (reader.folder / "prod.properties").write_text("security.protocol=PLAINTEXT\n")
    reader.do(reader.take("profile set").replace("kafka:9093", "localhost:9092"))
    (reader.folder / "logo.png").write_bytes(b"\x89PNG")
    reader.through("--file logo.png")
    assert sorted(reader.run("--until-end").split()) == ["1", "2"]
    reader.start("--timestamp 15m").shows('"key":"bob"').stop()
    reader.start("--group counting").shows("1\n2\n").stop()
    reader.start("--last 10").shows("bob=2").stop()
    assert reader.run("--regex") == ""
    reader.run("produce copy")

    reader.run("schema register")
    reader.run("--encode")
    reader.start("--decode").shows('"amount":24.5').stop()
    reader.run("schema compatibility")
    reader.do(inline("use/formats.md", "schema register"))
    reader.do(inline("use/formats.md", "--encode"))
    assert reader.do("klamm consume emails --from-beginning --until-end --decode") == '"ada@example.com"\n'

    assert reader.left[0].startswith(inline("operate/sizing.md", "klamm bench") + " ")
    for options in "--rate 20000", "--record-bytes 100":
        # A short form: it would keep a busy machine busier.
        assert "written" in reader.do(reader.take(options).replace("klamm bench", "klamm bench --seconds 2"))


def rows(table):
    return [line.split() for line in table.splitlines()]


@page("use/topics.md")
def test_topics(reader):
    reader.serve()
    reader.through("topic count")
    reader.wait(reader.take("klamm_topic_log_bytes"), "orders")
    assert sorted(reader.run("%p %o %k %v").splitlines()) == ["0 0 bob desk", "2 0 ann lamp", "2 1 ann chair"]
    assert "desk" in reader.through("grep '\"key")
    assert ["retention.ms", "86400000", "topic"] in rows(reader.through("config get"))
    assert ["2", "0", "2", "2"] in rows(reader.run("topic trim"))
    assert reader.through("consume prices").split() == ["lamp:20", "desk:90", "lamp:25", "desk:NULL"]
    assert "4 records" in reader.through("--repartition")
    assert "offset 0" in reader.through("message.max.bytes")
    reader.run("topic delete")


@page("use/clients.md")
def test_clients(reader):
    program("kcat")
    reader.serve(NO_DELAY)
    assert '0 0 ann source=shell {"id": 1}' in reader.through("%p %o %k")
    assert '"key":"ann","payload":null' in reader.run("-J")
    assert "offset 3" in reader.through("-Q")
    reader.run("-L")
    reader.run("transactional.id")
    reader.wait(reader.take("consume payments"), "debit 25\ncredit 25")
    reader.run("aiokafka")
    reader.run("pandas")


@page("use/groups.md")
def test_groups(reader):
    reader.serve()
    assert rows(reader.through("group lag"))[1][:5] == ["orders", "0", "2", "3", "1"]
    reader.wait(reader.take("klamm_group_lag_records"), "billing")
    assert rows(reader.run("reset-offsets"))[1] == ["orders", "0", "2", "0"]
    assert rows(reader.through("group import"))[1] == ["orders", "0", "-", "0"]
    reader.through("produce pictures")
    reader.start("ShareConsumer").shows("sunset.jpg").stop()
    reader.through("copy.record.enable")
    reader.do("echo dead | klamm produce dlq.thumbnails")
    reader.start("consume dlq.thumbnails").shows("dead")
    assert rows(reader.run("group queue"))[1][:2] == ["pictures", "0"]


@page("use/registry.md")
def test_registry(reader):
    reader.serve()
    reader.wait("curl localhost:8081/subjects")
    assert "users-value" in reader.through("curl localhost:8081/subjects")
    assert '{"name":"Ada"}' in reader.through("--decode")
    assert "{'name': 'Ada'}" in reader.run("AvroDeserializer")
    assert '"ann" {"page":"/pricing"}' in reader.through("consume taps")
    assert rows(reader.run("email"))[1][:2] == ["people-value", "2"]
    assert rows(reader.through("--reference"))[1][:2] == ["bills-value", "1"]
    assert '"id":500' in reader.through("legacy-value/versions")
    reader.through("--permanent")
    reader.run("topic create orders")
    assert not reader.start("no schema").shows("INVALID_RECORD").succeeds()


@page("use/sql.md")
def test_sql(reader):
    reader.serve()
    reader.run("CREATE STREAM logins")
    changes = reader.start("EMIT CHANGES")
    reader.wait(reader.take("localhost:8088/query"), "ann")
    insert = """klamm sql "INSERT INTO logins VALUES ('bob', 'login')" """
    # The query shows the changes after its start, and does not say when that was.
    reader.wait(f"{insert} && cat {changes.screen}", "bob")


@page("use/proxy.md")
def test_rest_proxy(reader):
    broker = reader.serve("klamm --override group.initial.rebalance.delay.ms=0")
    reader.wait("curl localhost:8082/topics")
    assert '"offset":0' in reader.run("21.5")
    assert '"value_schema_id":1' in reader.run("topics/meters")
    assert "21.5" in reader.through("one/records")
    reader.run("-X DELETE")
    assert reader.through("readings/records").count('"error_code":200') == 2
    assert '"partitions_count":3' in reader.through("topic_name")
    reader.wait(reader.take("-X PATCH"), '"partitions_count":6')
    reader.through("-X DELETE")
    broker.stop()
    reader.serve("klamm --override klamm.proxy.listeners=")
    (reader.folder / "client.properties").write_text("security.protocol=PLAINTEXT\n")
    reader.start("klamm proxy")
    reader.wait("curl localhost:8082/topics", "readings")


@page("use/console.md")
def test_console(reader):
    broker = reader.serve()
    reader.do(inline(reader.page, "klamm produce"))
    assert "amount" in reader.run("from=start")
    reader.run('"key": "alice"')
    assert "user_id" in reader.do("klamm consume events --from-beginning --until-end")
    broker.stop()

    lines = (
        "listeners=SASL_PLAINTEXT://localhost:9092",
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
        "klamm.users=SCRAM-SHA-256=[name=admin,password=change-me]",
    )
    (reader.folder / "broker.properties").write_text("\n".join(lines))
    reader.serve("klamm broker.properties")
    reader.wait(reader.take("api/v1/session"))
    assert "/api/v1/topics" in reader.run("openapi.json")


@page("use/connect-programs.md")
def test_connectors_as_programs(reader):
    (reader.folder / "platform").symlink_to(ROOT / "platform")
    shutil.copy(ROOT / "README.md", reader.folder)
    reader.serve(reader.take("CONNECT_PROGRAM_PATH"))
    reader.wait("curl localhost:8083/connectors")
    reader.through("ProgramSink")
    reader.wait(reader.take("lines/status"), "RUNNING")
    reader.wait(reader.take("consume lines"), "Apache License")


def three_nodes(reader, first, other):
    nodes = [Terminal(reader, first), *(Terminal(reader, other(node)) for node in (2, 3))]
    reader.wait("klamm cluster --format json | python -c 'import json, sys; print(len(json.load(sys.stdin)[\"voters\"]))'", "3")
    return nodes


def change_controllers(reader):
    """Returns the nodes that it leaves running."""

    def wait_for_voters(*expected):
        states = "print([each[\"voter\"] for each in json.load(sys.stdin)[\"voters\"] if each[\"state\"] == \"up\"])"
        reader.wait(f"(klamm cluster --format json || true) | python -c 'import json, sys; {states}'", str(list(expected)))

    reader.run("five=")
    start = reader.take("--node 4")
    fourth, fifth = Terminal(reader, start), Terminal(reader, start.replace("--node 4", "--node 5"))
    for node in (4, 5):
        reader.wait(reader.take(f"add-voter {node}"))
    wait_for_voters(1, 2, 3, 4, 5)

    reader.wait(reader.take("drain 4"))
    fourth.stop()
    reader.run("remove-voter 4")
    reader.wait(reader.take("remove 4"))
    reader.wait(reader.take("drain 5"))
    fifth.stop()
    # A shorter list makes node 5 the fourth.
    renumbered = Terminal(reader, "klamm --cluster ${five/localhost:9392,/} --node 4").shows("is the address of node 5")
    assert not renumbered.succeeds()

    start = reader.take("process.roles=controller")
    fifth = Terminal(reader, start)
    reader.wait(reader.take("remove 5"))
    wait_for_voters(1, 2, 3, 5)
    fifth.stop()
    wait_for_voters(1, 2, 3)
    reader.wait("curl localhost:9644/health", "The voter 5 does not respond")
    moved = Terminal(reader, start.replace("$five", "${five/9492/9592}").replace("9493", "9593"))
    wait_for_voters(1, 2, 3, 5)
    reader.wait("curl localhost:9644/health/in-sync")
    return [moved]


@page("operate/cluster.md")
def test_clusters(reader):
    first = reader.take("--node 1")
    nodes = three_nodes(reader, first, lambda node: first.replace("--node 1", f"--node {node}"))
    reader.through("topic describe events")
    reader.wait(reader.take("klamm cluster"))
    reader.run("klamm.balance.enable")
    # tests/clients/cluster has Kafka's tools.
    reader.take("kafka-metadata-quorum")
    nodes += change_controllers(reader)

    for node in nodes:
        node.kill()
    reader.do("rm -r klamm-data-[1-5]")

    alone = reader.serve()
    reader.do("echo grown | klamm produce events")
    alone.stop()
    reader.run("nodes=")
    first, second = reader.take("klamm.cluster.grow"), reader.take("--node 2")
    nodes = three_nodes(reader, first, lambda node: second.replace("--node 2", f"--node {node}"))
    reader.through("balance --replication-factor 3")
    nodes[0].kill()
    reader.wait("klamm consume events --from-beginning --until-end", "grown")


@page("operate/accidents.md")
def test_accidents(reader):
    command = "klamm --cluster localhost:9092,localhost:9192,localhost:9292 --node {}".format
    nodes = three_nodes(reader, command(1), command)
    for port in (9092, 9192, 9292):
        reader.wait("klamm cluster", f"localhost:{port}")
    reader.do("echo kept | klamm produce events")
    reader.wait(inline(reader.page, "curl"), '"problems"')
    for node in nodes:
        node.kill()
    reader.do("rm -r klamm-data-[23]")
    reader.run("cluster recover")
    reader.run("recover klamm-data-1 --execute")
    three_nodes(reader, command(1), command)
    reader.wait("klamm consume events --from-beginning --until-end", "kept")


@page("operate/maintenance.md")
def test_maintenance(reader):
    first = reader.take("--node 1")
    three_nodes(reader, first, lambda node: first.replace("--node 1", f"--node {node}"))
    for port in (9092, 9192, 9292):
        reader.wait("klamm cluster", f"localhost:{port}")
    reader.through("topic create events")
    reader.wait(reader.take("klamm cluster"))
    fourth = reader.start("node.id=4")
    reader.wait("klamm cluster", "localhost:9392")
    # Each is refused while a broker still catches up, and does the rest when it is repeated.
    for words in "cluster add", "cluster balance", "cluster drain":
        reader.wait(reader.take(words))
    fourth.stop()
    reader.wait(reader.take("cluster remove"), "broker 4 is removed")
    reader.run("config set")
    reader.wait(reader.take("config get"), "259200000")


@page("operate/logins.md")
def test_logins(reader):
    program("kcat")
    reader.run("tls new")
    (reader.folder / "broker.properties").write_text(reader.settings("advertised.listeners"))
    reader.serve(reader.take("klamm broker.properties"))
    assert "offset 0" in reader.through("sasl.username")
    assert "offset 1" in reader.run("ssl.certificate.location")
    assert "shop.orders" in reader.through("topic list")
    assert "prefixed" in reader.through("acl list")
    reader.wait(reader.take("kcat -C"), "lamp")


@page("operate/monitoring.md")
def test_monitoring(reader):
    program("prometheus")
    rules = "--override authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    reader.serve(f"{reader.take('klamm.traces.endpoint')} {rules} --override super.users=User:ANONYMOUS")
    (reader.folder / "packaging").symlink_to(ROOT / "packaging")
    reader.start("prometheus --config").shows("Server is ready").stop()
    assert "kafka.request.logger" in reader.through("config get --loggers")
    reader.through("unset --client-metrics")


@page("operate/quotas.md")
def test_quotas_and_the_first_settings_of_other_pages(reader):
    # These pages have no commands in blocks, so they share this page's broker.
    (reader.folder / "bucket").mkdir()
    (reader.folder / "broker.properties").write_text(
        settings("operate/listeners.md", "advertised").replace("kafka1.example.com", "127.0.0.7")
        + settings("operate/storage.md", "log.dirs").replace("/disk", "disk")
        + settings("operate/tier.md", "klamm.storage.url").replace("s3://my-bucket/klamm", f"file://{reader.folder}/bucket")
    )
    reader.serve("klamm broker.properties")
    reader.wait("klamm cluster", "127.0.0.7:9092")
    reader.do("klamm topic create orders --partitions 2")
    assert "remote.storage.enable" in reader.do(inline("operate/tier.md", "topic alter") + " && klamm config get --topic orders")
    reader.wait("ls -d disk1/klamm/orders-* disk2/klamm/orders-*")

    assert "nightly" in reader.through("quota list")
    reader.run("quota remove")
    assert "request_percentage" not in reader.do("klamm quota list")


@page("operate/security.md")
def test_security(reader):
    program("openssl")
    reader.run("tls new")
    reader.serve(reader.take("listeners=SSL")).stop()
    file = reader.folder / "broker.properties"

    file.write_text(reader.settings("klamm.users"))
    broker = reader.serve("klamm broker.properties")
    reader.through("export KLAMM_COMMAND_CONFIG")
    reader.wait("klamm user list")
    assert "alice" in reader.through("user list")
    broker.stop()

    file.write_text(file.read_text() + reader.settings("authorizer.class.name"))
    broker = reader.serve("klamm broker.properties")
    assert "billing" in reader.through("acl list")
    broker.stop()

    file.write_text(file.read_text() + reader.settings("klamm.metrics.users"))
    Terminal(reader, "klamm broker.properties")
    reader.run("export KLAMM_CA_FILE")
    reader.wait(f"echo 'SHOW TOPICS;' | {reader.take('klamm sql')}", "orders")
    reader.start("klamm top").shows("orders")
    # The first command may find its pipe closed.
    reader.variables.append("set +o pipefail")
    reader.run("s_client")


@page("operate/security.md")
def test_security_between_nodes(reader):
    reader.run("tls new")
    reader.run("cat > admin.properties")
    reader.left.clear()
    # Addresses of the loopback stand for the three machines.
    hosts = {f"node{node}.example.com": f"127.0.0.1{node}" for node in (1, 2, 3)}
    reader.do("rm tls/broker.pem; klamm tls new " + " ".join(f"--host {address}" for address in hosts.values()))
    steps = "".join(reader.settings(words) for words in ("klamm.users", "authorizer.class.name", "node.id=1"))
    for node, (host, own) in enumerate(hosts.items(), 1):
        text = steps.replace("node.id=1", f"node.id={node}").replace("://node1.example.com", f"://{host}").replace("://:", f"://{own}:")
        for name, address in hosts.items():
            text = text.replace(name, address)
        (reader.folder / f"{node}.properties").write_text(f"{text}log.dirs=data-{node}\n")
        Terminal(reader, f"klamm {node}.properties")
    reader.do("export KLAMM_COMMAND_CONFIG=admin.properties KLAMM_BOOTSTRAP=127.0.0.11:9094")
    for address in hosts.values():
        reader.wait("klamm cluster", f"{address}:9094")
    reader.wait("echo replicated | klamm produce orders", "1 record written")


@page("operate/troubleshooting.md")
def test_troubleshooting(reader):
    reader.serve()
    reader.do("klamm topic create orders")
    # Its verdict depends on the machine, whose clock may have no keeper.
    reader.start("klamm doctor").shows("A broker runs here")
    reader.start("klamm top").shows("orders")
    reader.run("health/ready")
