"""What a user chooses for a mirror: its topics, its start, its retention and its registry. A dry run shows the result first."""

import json
import time
import urllib.request

import test_differences
from confluent_kafka import Producer
from seen import klamm
from test_differences import create, read, run, write

from broker import KlammProcess, quiet_port
from client import eventually

pair, pytestmark = test_differences.pair, test_differences.pytestmark

AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}


def follow(pair, *more):
    words = ["mirror", "--from", pair.old.bootstrap, "--bootstrap", pair.new.bootstrap, *more]
    pair.followers.append(follower := KlammProcess(words, pair.old.dir / "mirror.log"))
    follower.wait_for_log("have caught up", 60)
    return follower


def dry_run(pair, *more):
    return klamm("mirror", "--from", pair.old.bootstrap, "--bootstrap", pair.new.bootstrap, "--dry-run", *more)


def topics(broker):
    return {row["topic"] for row in json.loads(run(broker, "topic list --format json")) if not row["topic"].startswith("__")}


def values(broker, topic):
    return [int(value) for _, value in read(broker, topic)]


def numbers(first, end):
    return [b"%d" % number for number in range(first, end)]


def test_a_dry_run_names_what_the_switch_refuses_and_changes_nothing(pair):
    pair.start(**AUTHORIZER)
    for topic in "orders", "pii.cards", "secret", "__heartbeat":
        create(pair.old, topic)
        write(pair.old, topic, [b"\0\0\0\0\x07x"])
    for words in "acl allow ann read --topic secret", "quota set --user ann producer_byte_rate=1000":
        run(pair.old, words)
    options = ["--exclude-topic", r"pii\..*,typo\..*"]
    well, said = dry_run(pair, *options)
    expected = [
        "topics: the user may not describe the source's topics with these names or prefixes, so they are not copied: secret",
        "as their names begin with two underscores: __heartbeat",
        "Add --from-registry URL, as these topics seem to need some: orders (id 7)",
        "acls: the destination lacks these. Add them with --copy-acls: ACL ALLOW User:ann READ",
        "quotas: the destination lacks these",
        r"note: `typo\..*` excludes nothing",
        "--accept-missing topics,schemas,acls,quotas\n",
    ]
    assert not well and [words for words in expected if words not in said] == [], said
    assert "has no authorizer" in dry_run(pair, "--copy-acls", "--copy-quotas")[1]
    assert run(pair.new, "topic list --format json").split() == ["[]"] == run(pair.new, "quota list --format json").split()

    pair.refuses("no topic matches `order[0-9]`", "--topic", "order[0-9]", "--accept-missing", "acls")
    well, refusal = pair.switch(*options, "--accept-missing", "topics,ACLs")
    assert not well and all(words in refusal.replace(" (accepted)", "") for words in expected), refusal
    options += ["--accept-missing", "topics,schemas,acls,quotas"]
    assert dry_run(pair, *options)[0]
    pair.switches(*options)
    assert topics(pair.new) == {"orders"}


def test_a_user_who_cannot_read_the_acls_cannot_rule_out_hidden_groups_and_topics(pair):
    pair.start(**AUTHORIZER)
    create(pair.old, "orders")
    run(pair.old, "group reset-offsets billing --topic orders --to-earliest --execute")
    for words in "acl allow ann read --group billing", "acl allow ann describe --cluster":
        run(pair.old, words)
    well, said = dry_run(pair, "--accept-missing", "acls,quotas,users")
    assert not well and all(f"{kind}: an ACL of the source may hide some {kind}" in said for kind in ("groups", "topics")), said


def test_a_mirror_begins_at_a_time_or_at_the_end_and_later_runs_remember_it(pair):
    pair.start()
    now_ms = int(time.time() * 1000)
    producer = Producer({"bootstrap.servers": pair.old.bootstrap, "linger.ms": 1000})
    for topic, policy in ("timed", "delete"), ("newest", "delete"), ("new.table", "compact"):
        create(pair.old, topic, **{"cleanup.policy": policy})
        for hour in range(6):
            producer.produce(topic, b"%d" % hour, b"%d" % hour, timestamp=now_ms - (6 - hour) * 3_600_000)
    assert producer.flush(60) == 0
    run(pair.old, "group reset-offsets billing --topic timed --to-offset 1 --execute")
    assert "would skip them: billing" in dry_run(pair, "--start-from", "150m")[1]
    follow(pair, "--topic", "timed", "--start-from", "150m").kill9()
    latest = ["--topic", "new.*", "--start-from", "latest"]
    follow(pair, *latest).kill9()
    create(pair.old, "newer")
    for topic in "timed", "newest", "newer":
        write(pair.old, topic, numbers(6, 8))
    follow(pair, *latest, "--exclude-topic", "new.table").kill9()

    pair.refuses("an earlier --start-from has made these mirrors begin later", "--start-from", "earliest")
    pair.refuses("would skip them: billing")
    pair.switches("--accept-missing", "groups")
    assert [values(pair.new, topic) for topic in ("timed", "newest", "newer")] == [[4, 5, 6, 7], [6, 7], [6, 7]]
    assert values(pair.new, "new.table") == [*range(6)]
    assert [row["lag"] for row in json.loads(run(pair.new, "group lag billing --format json"))] == [4]


def test_a_mirror_with_its_own_retention_keeps_what_its_source_deletes(pair):
    pair.start()
    create(pair.old, "audit", **{"retention.ms": "3600000", "segment.ms": "123456"})
    write(pair.old, "audit", numbers(0, 4))
    run(pair.old, "topic trim audit --partition 0 --before-offset 1 --execute")
    create(pair.old, "archive", **{"retention.ms": "-1"})
    said = dry_run(pair, "--own-retention")[1]
    assert "settings: the mirror archive has its own retention.ms=604800000" in said and "mirror audit" not in said, said
    run(pair.old, "topic delete archive --execute")
    follow(pair, "--own-retention").kill9()
    run(pair.new, "config set --topic audit retention.ms=-1")
    for first in 4, 6:
        write(pair.old, "audit", numbers(first, first + 2))
    run(pair.old, "topic trim audit --partition 0 --before-offset 6 --execute")
    assert "the source has deleted records that these mirrors have not copied: audit-0" in dry_run(pair)[1]
    assert "has deleted offsets 4 to 5 of audit-0 before they were copied" in pair.switches()
    assert values(pair.new, "audit") == [1, 2, 3, 6, 7]
    settings = run(pair.new, "config get --topic audit retention.ms segment.ms --format json")
    assert [row["value"] for row in json.loads(settings)] == ["-1", "123456"]


def test_a_switch_refuses_if_the_own_retention_has_deleted_what_the_source_keeps(pair):
    pair.start()
    create(pair.old, "ledger")
    write(pair.old, "ledger", numbers(0, 4))
    follow(pair, "--own-retention").kill9()
    run(pair.new, "topic trim ledger --partition 0 --before-offset 3 --execute")
    pair.refuses("has deleted records that the source keeps, so they begin later: ledger-0 at offset 3")


def test_a_mirror_that_begins_at_the_end_gets_the_whole_of_an_open_transaction(pair):
    pair.start()
    create(pair.old, "transfers")
    write(pair.old, "transfers", numbers(0, 2))
    producer = Producer({"bootstrap.servers": pair.old.bootstrap, "transactional.id": "bank"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("transfers", b"2")
    assert producer.flush(60) == 0
    follow(pair, "--start-from", "latest").kill9()
    producer.produce("transfers", b"3")
    producer.commit_transaction()
    pair.switches()
    assert values(pair.new, "transfers") == [2, 3]


def test_no_mirror_opens_unless_the_user_may_open_all(pair):
    pair.start(new=AUTHORIZER)
    run(pair.new, "acl allow ANONYMOUS all --topic __klamm_mirror")
    for topic in "orders", "payments":
        create(pair.old, topic)
    follow(pair).kill9()
    for words in "acl allow ANONYMOUS all --topic payments", "acl deny ANONYMOUS alter-configs --topic payments":
        run(pair.new, words)
    refusal = "lacks AlterConfigs on these topics of the destination: payments"
    assert refusal in dry_run(pair)[1]
    pair.refuses(refusal)
    assert "klamm.mirror.source" in run(pair.new, "config get --topic orders")


def test_schemas_come_over_http_with_their_settings_and_follow_until_the_switch(pair, tmp_path):
    old, new = (f"http://127.0.0.1:{quiet_port()}" for _ in range(2))
    pair.start(new={"klamm.registry.listeners": new}, **{"klamm.registry.listeners": old, "klamm.http.users": "mover:secret"})

    def send(url, method, path, body=None):
        headers = {"Content-Type": "application/json"} | ({"Authorization": "Basic bW92ZXI6c2VjcmV0"} if url == old else {})
        request = urllib.request.Request(url + path, body and json.dumps(body).encode(), headers, method=method)
        return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60))

    def register(subject, name, field_type, **more):
        schema = {"type": "record", "name": name, "fields": [{"name": "a", "type": field_type}]}
        return send(old, "POST", f"/subjects/{subject}/versions", {"schema": json.dumps(schema), **more})["id"]

    for broker in pair.old, pair.new:
        broker.url("schema registry")
    register("a%2Fpart", "Part", "int")
    register("orders-value", "Order", "Part", references=[{"name": "Part", "subject": "a/part", "version": 1}])
    register(":.test:orders-value", "Trial", "int", metadata={"properties": {"owner": "ann"}})
    send(old, "POST", "/subjects/proto/versions", {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message A { int32 a = 1; }'})
    send(old, "PUT", "/config", {"compatibility": "FORWARD"})
    send(old, "PUT", "/config/orders-value", {"compatibility": "NONE"})
    send(old, "PUT", "/mode/proto", {"mode": "READONLY"})
    create(pair.old, "orders")
    (login := tmp_path / "old.properties").write_text("basic.auth.credentials.source=USER_INFO\nbasic.auth.user.info=mover:secret\n")
    assert "401 Unauthorized. Check basic.auth.user.info" in dry_run(pair, "--from-registry", old)[1]
    options = ["--from-registry", old, "--from-config", str(login)]
    assert dry_run(pair, *options)[0] and topics(pair.new) == set()

    follower = follow(pair, *options)
    follower.wait_for_log("schema versions: 4 copied", 60)
    second = register("orders-value", "Order", "string")
    eventually(lambda: send(new, "GET", "/subjects/orders-value/versions") == [1, 2], "the new version")
    follower.kill9()
    send(old, "DELETE", "/subjects/orders-value/versions/1")
    write(pair.old, "orders", [b"\0" + register("orders-value", "Order", "long").to_bytes(4, "big") + b"\2", b"\0\0\0\0\x63x"])
    pair.refuses("does not show to the user: orders (id 99)", *options)
    pair.switches(*options, "--accept-missing", "schemas")
    register("late", "Late", "int")
    run(pair.new, f"mirror --from {pair.old.bootstrap} {' '.join(options)} --no-topics")
    for path in "/schemas?deleted=true", "/schemas", "/contexts", "/config", "/config/orders-value", "/mode", "/mode/proto":
        assert send(new, "GET", path) == send(old, "GET", path), path
    assert send(new, "POST", "/subjects/own/versions", {"schema": '"int"'})["id"] > second + 1
