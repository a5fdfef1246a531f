"""A table has all rows with their values in the right columns, or it stops."""

import base64
import json
import urllib.error
import urllib.request

import pytest
from confluent_kafka import TopicPartition
from outside import Catalog

from client import eventually

HOURLY = {"klamm.table.commit.interval.ms": 3_600_000}


def numbered(numbers):
    return [(b"%d" % number, b"v") for number in numbers]


def test_a_price_with_cents_takes_the_whole_ones_into_its_column(lake):
    lake.create("prices")
    lake.set("prices", "klamm.table.infer.columns=true")
    for prices in ([10, 20], [19.5], [5]):
        lake.produce("prices", [(None, json.dumps({"price": price})) for price in prices])
        status = lake.sync("prices")
    assert ([row["price"] for row in lake.rows("prices")], status["warning"]) == ([10.0, 20.0, 19.5, 5.0], None)
    assert lake.catalog().load_table("klamm.prices").scan(row_filter="price < 15.0").to_arrow().num_rows == 2


def test_a_table_gets_the_last_records_of_its_deleted_topic(start):
    lake = start(**HOURLY)
    for topic in ("by-command", "by-client"):
        lake.create(topic)
        lake.produce(topic, numbered([0]))
        lake.sync(topic)
        lake.produce(topic, numbered(range(1, 51)))
    lake.command("topic", "delete", "by-command", "--execute")
    assert len(lake.rows("by-command")) == 51
    lag = lambda: {one["topic"]: one["lag"] for one in json.loads(lake.ask("admin", "/health/tables"))["tables"]}["by-client"]
    eventually(lambda: lag() == 50, "the writer has read the records")
    lake.delete("by-client")
    eventually(lambda: lake.list()["by-client"]["rows"] == 51, "the last commit")
    assert (len(lake.rows("by-client")), lake.list()["by-client"]["missed"]) == (51, 0)


def test_the_records_that_a_failing_table_lacks_are_missed_after_its_topic_is_deleted(start, tmp_path):
    store = tmp_path / "store"
    store.mkdir()
    lake = start(**{"klamm.table.url": f"file://{store}"})
    lake.create("t")
    lake.produce("t", numbered([0]))
    lake.sync("t")
    store.rename(tmp_path / "away")
    lake.produce("t", numbered([1, 2]))
    status = lambda: json.loads(lake.ask("admin", "/health/tables"))["tables"][0]
    eventually(lambda: status()["error"] and status()["lag"] == 2, "the failure")
    lake.delete("t")
    eventually(lambda: lake.list()["t"]["missed"] == 2, "the count")


@pytest.mark.parametrize("mode", ["append", "upsert"])
def test_a_table_that_lacks_rows_replaces_the_previous_one_only_once_that_is_accepted(lake, mode):
    lake.create(mode, mode)
    lake.produce(mode, numbered(range(5)))
    lake.sync(mode)
    admin = lake.admin()
    for deleted in admin.delete_records([TopicPartition(mode, 0, 4)]).values():
        deleted.result()
    lake.set(mode, "klamm.table.version=2")
    eventually(lambda: lake.list()[mode]["state"] == "stopped", "the stop")
    assert "has lost records" in lake.command("table", "sync", mode, check=False).stderr
    assert len(lake.rows(mode)) == 5
    lake.command("table", "sync", mode, "--accept-differences")
    assert (len(lake.rows(mode)), lake.list()[mode]["state"]) == (1, "running")


def test_a_table_stops_where_its_source_has_lost_rows(lake):
    lake.create("stale", "upsert", partitions=2)
    lake.produce("stale", numbered([0, 1]), partition=0)
    topic_id = lake.sync("stale")["location"].split("/")[-2].removesuffix("-upsert-1")
    notice = {"topic_id": topic_id, "offsets": [3, 1], "cause": "a partition was dropped"}
    lake.produce("_klamm-tables", [(b"stale@stale", json.dumps(notice))])
    eventually(lambda: "a partition was dropped" in (lake.list()["stale"]["warning"] or ""), "the notice")
    lake.produce("stale", numbered([2, 8]), partition=0)
    lake.produce("stale", numbered([3, 9]), partition=1)
    keys = lambda: sorted(int(row["_kafka"]["key"]) for row in lake.rows("stale"))
    assert "differs from its source" in lake.command("table", "sync", "stale", check=False).stderr
    assert (keys(), lake.list()["stale"]["state"]) == ([0, 1, 2, 3], "stopped")
    assert "has stopped" in lake.command("topic", "delete", "stale", "--execute", check=False).stderr
    lake.command("table", "sync", "stale", "--accept-differences")
    assert keys() == [0, 1, 2, 3, 8, 9]


def test_a_table_stops_at_a_truncate_that_it_cannot_apply(lake):
    def event(op, number):
        value = {"before": None, "after": number and {"id": number}, "source": {"connector": "postgresql", "ts_ms": 1}, "op": op}
        return number and json.dumps({"id": number}), json.dumps(value)
    lake.create("staging", "upsert", partitions=2)
    lake.set("staging", "klamm.table.infer.columns=true")
    lake.produce("staging", [event("r", 1), event("t", None)], partition=0)
    eventually(lambda: lake.list()["staging"]["state"] == "stopped", "the stop")
    lake.produce("staging", [event("c", 2)])
    assert "TRUNCATE" in lake.command("table", "sync", "staging", check=False).stderr
    assert [row["id"] for row in lake.rows("staging")] == [1]


def test_a_token_of_the_catalog_hides_its_password_and_outlasts_a_restart(start):
    lake = start(**{"klamm.http.users": "ann:hunter2"})
    lake.create("t")
    lake.sync("t")

    def ask(path, form=None, login=None):
        request = urllib.request.Request(lake.url("catalog") + path, form and form.encode(), {"Authorization": login} if login else {})
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as refusal:
            return refusal.code
    granted = eventually(lambda: ask("/v1/oauth/tokens", "grant_type=client_credentials&client_id=ann&client_secret=hunter2"), "a token")
    token, basic = granted["access_token"], base64.b64encode(b"ann:hunter2")
    content = base64.urlsafe_b64decode(token + "==")
    assert granted["expires_in"] == 3600
    assert not any(secret in text for secret in (b"hunter2", basic[:12]) for text in (content, token.encode()))
    exchange = "grant_type=urn:ietf:params:oauth:grant-type:token-exchange"
    assert ask("/v1/oauth/tokens", exchange, f"Bearer {token}") == 401
    assert ask("/v1/oauth/tokens", exchange, f"Basic {basic.decode()}")["access_token"] != token
    assert ask("/v1/namespaces", login=f"Bearer {token[:-2]}") == 401
    lake.broker.stop()
    lake.broker.start()
    eventually(lambda: ask("/v1/namespaces", login=f"Bearer {token}") == {"namespaces": [["klamm"]]}, "the old token")


class WordyCatalog(Catalog):
    def answer(self, path, body):
        status, answer = super().answer(path, body)
        return status, answer | {"padding": " " * (5 << 20)}


def test_an_outside_catalog_may_respond_with_large_metadata(start):
    with WordyCatalog() as outside:
        lake = start(**{"klamm.table.catalog.url": outside.url, "klamm.table.catalog.token": "granted"})
        lake.create("t")
        lake.produce("t", numbered([0]))
        assert lake.sync("t")["error"] is None
        assert outside.tables["klamm", "t"].current_snapshot().summary["total-records"] == "1"
