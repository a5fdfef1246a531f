"""What a cut has and what it leaves out, and the commands that must not drop it."""

import contextlib
import json
import os

import pytest
from confluent_kafka import Producer, ShareConsumer
from test_standby import plain_sites, records, said
from two_sites import as_in_manual

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


def test_an_excluded_topic_keeps_its_records_and_offsets_over_two_switches():
    with plain_sites({}, {}) as (first, second):
        for topic in ("orders", "tmp-notes"):
            first.klamm("produce", topic, given="lamp\ndesk\n")
        first.klamm("group", "reset-offsets", "clerks", "--topic", "tmp-notes", "--to-offset", "1", "--execute")
        assert "its beginning and a *" in said(second, "standby", "create", "--from", first.bootstrap, "--exclude-topic", "*tmp")
        as_in_manual("create", second, "--exclude-topic", "tmp-*", "--back", first.bootstrap, other=first)
        as_in_manual("sync", second)
        refusal = said(second, "standby", "switch", "--execute")
        assert "nothing was switched" in refusal and "has found cluster" in refusal

        assert "it excludes: tmp-*" in as_in_manual("create", second, other=first)
        as_in_manual("switch", second)
        assert "only in a standby that follows" in said(second, "standby", "create", "--from", first.bootstrap, "--all-topics")
        assert "tmp-notes" not in second.klamm("topic", "list")
        as_in_manual("sync", first)
        as_in_manual("switch", first)
        assert first.klamm("consume", "tmp-notes", "--group", "clerks", "--from-beginning", "--until-end") == "desk\n"
        assert "probe" not in first.klamm("config", "get", "--all-brokers")


def finish_jobs(site, last):
    """The jobs that a worker gets, up to this one."""
    done = []
    with contextlib.closing(ShareConsumer({"bootstrap.servers": site.bootstrap, "group.id": "workers"})) as worker:
        worker.subscribe(["jobs"])
        eventually(lambda: done.extend(job.value() for job in worker.poll(0.2)) or last in done, "the worker gets the last job")
        assert not any(worker.commit_sync(60).values())
    return done


def test_a_failover_has_finished_jobs_and_names_its_ends_and_a_missing_topic():
    shares = {"share.coordinator.state.topic.num.partitions": 2}
    shares |= {"group.share.heartbeat.interval.ms": 500, "group.share.min.heartbeat.interval.ms": 500}
    with plain_sites(shares, shares) as (first, second):
        first.klamm("config", "set", "--group", "workers", "klamm.share.delays.enable=true", "share.auto.offset.reset=earliest")
        first.klamm("produce", "logs", given="noise\n")
        producer = Producer({"bootstrap.servers": first.bootstrap})
        producer.produce("jobs", b"later", headers={"klamm.deliver.after.ms": "3600000"})
        producer.produce("jobs", b"done")
        assert producer.flush(60) == 0
        assert finish_jobs(first, b"done") == [b"done"]
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)
        first.kill()
        second.klamm("topic", "delete", "logs", "--execute")
        report = json.loads(second.klamm("standby", "--format", "json", "failover", "--execute"))
        assert (report["consistent"], report["missing_topics"]) == (False, ["logs"])
        second.klamm("produce", "jobs", given="new\n")
        assert report["ends"] == json.loads(as_in_manual(" ends", second)) == [{"topic": "jobs", "partition": 0, "end_offset": 2}]
        assert finish_jobs(second, b"new") == [b"new"]
        assert records(second, "jobs") == ["later", "done", "new"]
