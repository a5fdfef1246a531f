"""The overview of a cluster of three brokers, before and after one is killed."""

import json
import re
import socket
import struct
import subprocess

import pytest
from consoles import SETTINGS, Console
from playwright.sync_api import expect
from test_console import figure, shows, until

import broker as brokers
from client import eventually

# With four partitions of offsets, each broker coordinates one of them at least.
GROUPS = "abcd"


@pytest.fixture
def nodes():
    settings = {"offsets.topic.replication.factor": 3}
    settings |= {f"klamm.{part}.listeners": "" for part in ("registry", "sql", "connect")}
    with brokers.Cluster(base=brokers.SETTINGS | SETTINGS, **settings) as cluster:
        yield {node: Console(broker) for node, broker in cluster.nodes.items()}
        for said in cluster.said().values():
            assert "panicked" not in said, said[-4000:]


def test_the_overview_names_a_killed_broker_and_keeps_the_figures_of_the_cluster(nodes, open_page, picture):
    first = nodes[1]
    page = open_page(first.url)
    until(page, lambda: shows(figure(page, "Brokers"), "3"))

    def post(path, body):
        return page.request.post(f"{first.url}/api/v1/{path}", data=body).status

    for name, replicas, settings in [("events", 3, {}), ("strict", 3, {"min.insync.replicas": "3"}), ("alone", 1, {})]:
        topic = {"name": name, "partitions": 3, "replicas": replicas, "settings": settings}
        eventually(lambda topic=topic: post("topics", topic) in (201, 409), f"the topic {name}")
    eventually(lambda: page.request.get(f"{first.url}/api/v1/topics").json().get("count") == 3, "all topics")
    first.klamm("produce", "events", "--key-separator", "|", given="".join(f"{n}|x\n" for n in range(300)))
    for group in GROUPS:
        eventually(lambda group=group: post(f"groups/{group}/reset", {"to": "start", "topic": "events"}) == 200, "an offset")
    problems = page.locator(".news b")
    busiest = page.locator(".panel", has_text="Busiest topics").locator("td")

    def is_shown(running, *wrong):
        shows(figure(page, "Brokers"), running)
        shows(figure(page, "Total consumer lag"), "1,200")
        shows(busiest, "events", "300")
        # The disk of this machine may be nearly full.
        assert [text for text in problems.all_text_contents() if "MiB left" not in text] == list(wrong)

    until(page, lambda: is_shown("3", "Replication factor 1: alone"))
    expect(page.get_by_text("were not reached at their admin ports: 2, 3.")).to_be_visible()
    picture(page, "cluster")

    nodes[3].broker.kill9()
    wrong = [
        f"Broker 3 ({nodes[3].broker.bootstrap}) is offline.",
        "Offline (no leader): 1 of 9 partitions",
        "Under min ISR: 3 of 9 partitions",
        "Under-replicated: 3 of 9 partitions and 4 internal partitions",
    ]
    for node in (1, 2):
        page.goto(nodes[node].url)
        voter = f"Broker {node}: The voter 3 does not respond to the active controller."
        until(page, lambda voter=voter: is_shown("2 of 3", *wrong, voter, "Replication factor 1: alone"))
    picture(page, "cluster-with-a-killed-broker")

    page.goto(f"{nodes[2].url}/topics/alone")
    expect(page.locator(".head")).to_contain_text("at least 0 records")
    expect(page.get_by_label("Records", exact=True)).to_contain_text("these partitions have no leader")
    picture(page, "topic-with-a-killed-broker")

    check_lag_without_commits(nodes, page)


def join(bootstrap, group, topics):
    """Becomes a group's only member, with three partitions of each topic. Returns whether this broker is the coordinator."""

    def text(word):
        return struct.pack(">h", len(word)) + word

    host, port = bootstrap.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=60) as connection:

        def call(key, body):
            request = struct.pack(">hhih", key, 0, 1, -1) + text(group) + body
            connection.sendall(struct.pack(">i", len(request)) + request)
            (length,) = struct.unpack(">i", connection.recv(4, socket.MSG_WAITALL))
            return connection.recv(length, socket.MSG_WAITALL)[4:]

        protocols = struct.pack(">i", 1) + text(b"range") + struct.pack(">i", 0)
        joined = call(11, struct.pack(">i", 600_000) + text(b"") + text(b"consumer") + protocols)
        error, generation, length = struct.unpack_from(">hi7xh", joined.ljust(15, b"\0"))
        if error:
            return False
        leader = text(joined[15 : 15 + length])
        partitions = b"".join(text(topic) + struct.pack(">4i", 3, 0, 1, 2) for topic in topics)
        assignment = struct.pack(">hi", 0, len(topics)) + partitions + struct.pack(">i", -1)
        assignments = struct.pack(">i", 1) + leader + struct.pack(">i", len(assignment)) + assignment
        return call(14, struct.pack(">i", generation) + leader + assignments)[:2] == bytes(2)


def check_lag_without_commits(nodes, page):
    """A member has the partitions of two brokers, and one without a leader, and commits nothing."""
    first = nodes[1]

    def metric(name, topic):
        texts = (page.request.get(f"{nodes[node].url}/metrics").text() for node in (1, 2))
        return re.findall(rf'^{name}{{group="new",topic="{topic}"}} (\d+)$', "".join(texts), re.MULTILINE)

    def run(*words):
        return subprocess.run([first.broker.binary, *words], capture_output=True, text=True, timeout=60, check=False)

    eventually(lambda: any(join(nodes[node].broker.bootstrap, b"new", [b"events", b"alone"]) for node in (1, 2)), "an assignment")
    eventually(lambda: metric("klamm_group_lag_records", "events") == ["300"], "the lag in the metrics")
    eventually(lambda: metric("klamm_group_lag_records_without_commit", "events") == ["300"], "its part without a commit")
    eventually(lambda: metric("klamm_group_lag_unknown_partitions", "alone") == ["1"], "the partition offline")
    page.goto(f"{first.url}/groups/new")
    until(page, lambda: shows(figure(page, "Lag"), "at least 300"))
    page.goto(first.url)
    until(page, lambda: shows(figure(page, "Total consumer lag"), "at least 1,500"))
    everybody = run("group", "lag", "--bootstrap-server", first.broker.bootstrap)
    assert everybody.returncode == 1 and re.search(r"new +Stable +alone,events +at least 300", everybody.stdout), everybody
    ports = f"{first.url},{nodes[2].url}"
    top = run("top", "--admin", ports, "--user", "ops:secret", "--every", "1", "--looks", "1", "--rows", "4", "--format", "json")
    assert top.returncode == 1 and "not seen: broker 3" in top.stderr, top
    assert "2 rows of groups" in json.loads(top.stdout)["not_shown"]
    top = run("top", "--admin", ports, "--user", "ops:secret", "--every", "1", "--looks", "1")
    assert re.search(r"new +alone +\S+ +at least 0", top.stdout), top
