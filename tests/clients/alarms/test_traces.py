"""OpenTelemetry's Collector understands the broker's spans."""

import json
import time
from pathlib import Path

import broker as brokers
import pytest
from peers import peers
from watching import logged, running, started

TRACE, PARENT = "ab" * 16, "cd" * 8


def test_the_collectors_receiver_finds_a_produce_in_the_trace_of_its_producer(tmp_path):
    try:
        collector = peers.go(Path(__file__).parent / "collector")()
    except peers.Missing as missing:
        pytest.skip(str(missing))
    address, log = f"127.0.0.1:{brokers.quiet_port()}", tmp_path / "spans"
    with running([*collector, address], log):
        logged(log, "listening")
        with started(**{"klamm.traces.endpoint": f"http://{address}"}) as seen:
            before = time.time_ns()
            seen.klamm(f"produce events --header traceparent=00-{TRACE}-{PARENT}-01", "a\n")
            (traces,) = json.loads(logged(log, f"(.*{TRACE}.*)\n"))["resourceSpans"]
            assert seen.metric("klamm_traced_requests_lost_total") == 0

    attributes = lambda of: {one["key"]: next(iter(one["value"].values())) for one in of["attributes"]}
    assert attributes(traces["resource"])["service.name"] == "klamm"
    spans = [span for span in traces["scopeSpans"][0]["spans"] if span["traceId"] == TRACE]
    request = spans[0]
    assert (request["name"], request["parentSpanId"]) == ("Produce", PARENT)
    assert before <= int(request["startTimeUnixNano"]) < int(request["endTimeUnixNano"]) <= time.time_ns()
    assert attributes(request)["messaging.destination.name"] == "events"
    assert int(attributes(request)["klamm.request.bytes"]) > 0
    assert "disk" in [span["name"] for span in spans if span["parentSpanId"] == request["spanId"]]
