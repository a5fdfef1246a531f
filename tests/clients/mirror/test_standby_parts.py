"""Each part of a standby refuses a change at once, and says why."""

import contextlib
import json
import urllib.error
import urllib.request

from test_standby import http, plain_sites, pytestmark, register, said  # noqa: F401 (the mark applies here too)
from two_sites import as_in_manual

import broker as brokers

PARTS = dict.fromkeys(brokers.NO_PARTS, "http://127.0.0.1:0")
STREAM = "CREATE STREAM orders (item STRING) WITH (kafka_topic='orders', value_format='JSON');"
CONNECTOR = {"connector.class": "DatagenConnector", "kafka.topic": "users", "quickstart": "users"}
V2 = "application/vnd.kafka.json.v2+json"


def proxy_call(url, body=None):
    request = urllib.request.Request(url, body and json.dumps(body).encode(), {"Content-Type": V2, "Accept": f"{V2}, */*"})
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def assert_refused(response):
    """A request that is retried until it times out says "given up"."""
    status, body = response
    assert status >= 400 and "standby" in body and "given up" not in body, response


@contextlib.contextmanager
def separate(site, *words):
    """Runs a part as a process of its own, and gives its address."""
    with site.nodes[1].beside(*words, "--bootstrap", site.bootstrap, "--listen", "http://127.0.0.1:0") as process:
        yield process.url()


def test_each_part_refuses_a_change_and_says_why(tmp_path):
    with plain_sites(PARTS, PARTS) as (first, second):
        first.klamm("produce", "orders", given="{}\n")
        schema = register(first, "prices", "int")
        assert http(f"{first.url('sql')}/ksql", {"ksql": STREAM})[0] == 200
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)

        assert register(second, "prices", "int") == schema
        registry, console, proxy = second.url("registry"), f"{second.url('admin')}/api/v1", second.url("proxy")
        cluster = json.loads(http(f"{proxy}/v3/clusters")[1])["data"][0]["cluster_id"]
        for method, url, body in [
            ("POST", f"{registry}/subjects/names/versions", {"schema": '"string"'}),
            ("PUT", f"{registry}/config", {"compatibility": "NONE"}),
            ("DELETE", f"{registry}/subjects/prices", None),
            ("POST", f"{second.url('sql')}/ksql", {"ksql": "DROP STREAM orders;"}),
            ("PUT", f"{second.url('connect')}/connectors/users/config", CONNECTOR),
            ("POST", f"{console}/topics", {"name": "bills"}),
            ("DELETE", f"{console}/topics/orders", None),
            ("PATCH", f"{console}/topics/orders/settings", {"retention.ms": "1"}),
            ("POST", f"{console}/topics/orders/partitions", {"count": 2}),
            ("DELETE", f"{console}/groups/billing", None),
            ("POST", f"{proxy}/v3/clusters/{cluster}/topics", {"topic_name": "bills"}),
        ]:
            assert_refused(http(url, body, method))
        assert "standby" in proxy_call(f"{proxy}/topics/orders", {"records": [{"value": 1}]})[1]
        instance = json.loads(proxy_call(f"{proxy}/consumers/billing", {"format": "json"})[1])["base_uri"]
        assert_refused(proxy_call(f"{instance}/offsets", {"offsets": [{"topic": "orders", "partition": 0, "offset": 0}]}))
        proxy_call(f"{instance}/subscription", {"topics": ["orders"]})
        assert_refused(proxy_call(f"{instance}/records?timeout=30000"))
        reset = said(second, "group", "reset-offsets", "billing", "--topic", "orders", "--to-offset", "1", "--execute")
        assert "standby" in reset and "given up" not in reset

        with separate(second, "sql-server", "--state-dir", tmp_path) as url:
            for statement in "DROP STREAM orders;", "INSERT INTO orders VALUES ('lamp');":
                assert_refused(http(f"{url}/ksql", {"ksql": statement}))
        with separate(second, "connect") as url:
            assert_refused(http(f"{url}/connectors/users/config", CONNECTOR, "PUT"))
