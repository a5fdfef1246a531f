"""A program or script that was written against the last release keeps working: all that it offered is still there."""

from pathlib import Path

import pytest
from deployment import Deployment
from interface import is_routed, offered

[LAST_RELEASE] = Path(__file__).parent.glob("*/interface.txt")
# The release's page names each of these. This one counted users who got round the ACLs, and none can.
REMOVED = {"metric /metrics klamm_acl_bypass_settings"}
KINDS = ["command", "flag", "setting", "topic-setting", "api", "metric", "connector", "route"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    nodes = Deployment(tmp_path_factory.mktemp("interface"), 1)
    try:
        nodes.wait_until_ready()
        yield nodes
    finally:
        nodes.remove()


@pytest.fixture(scope="module")
def items(node):
    return offered(node)


@pytest.mark.parametrize("kind", KINDS)
def test_what_a_release_offered_is_still_there(items, kind):
    promised = {item for item in LAST_RELEASE.read_text().splitlines() if item.startswith(f"{kind} ")}
    assert promised
    assert sorted(promised - items - REMOVED) == []


@pytest.mark.parametrize(("part", "path"), [("admin", "/metrics"), ("registry", "/schemas"), ("sql", "/info"), ("connect", "/connectors")])
def test_a_missing_route_or_method_is_noticed(node, part, path):
    assert is_routed(node, part, "GET", path)
    assert not is_routed(node, part, "PATCH", path)
    assert not is_routed(node, part, "GET", "/gone/{id}")
