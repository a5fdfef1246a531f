"""The manual's lists of commands, connectors and transformations have all that the binary has, and its guarantees have their tests."""

import json
import re
import subprocess
import urllib.request

import broker as brokers
from client import eventually


def named(page):
    """The words in code spans on a page."""
    return {word for span in re.findall(r"`([^`\n]+)`", page) for word in re.findall(r"[\w-]+", span)}


def test_the_table_of_commands_has_every_command():
    told = subprocess.run([brokers.klamm_binary(), "--help"], check=True, capture_output=True, text=True).stdout
    commands = set(re.findall(r"^  (\S+)", told.split("Commands:")[1].split("Arguments:")[0], re.MULTILINE))
    table = (brokers.ROOT / "docs/use/cli.md").read_text().split("\n\n")[2]
    assert named("\n".join(row.split("|")[1] for row in table.splitlines())) - {"klamm"} == commands - {"help"}


def test_the_page_about_connect_has_every_connector_and_transformation():
    address = f"http://127.0.0.1:{brokers.quiet_port()}"
    broker = brokers.Klamm(**{"klamm.connect.listeners": address})
    try:
        eventually(lambda: address in broker.said_since_start(), "Connect listens")
        with urllib.request.urlopen(f"{address}/connector-plugins", timeout=60) as answer:
            connectors = {plugin["class"].rsplit(".", 1)[1] for plugin in json.load(answer)}
    finally:
        broker.remove()
    # No route lists the transformations.
    table = (brokers.ROOT / "platform/connect/runtime/src/transform/classes.rs").read_text()
    transformations = set(re.findall(r'^    "[a-z.]+" "(\w+)",', table, re.MULTILINE))
    assert "Datagen" in str(connectors) and "MaskField" in transformations
    assert (connectors | transformations) - named((brokers.ROOT / "docs/use/connect.md").read_text()) == set()


def test_each_test_that_a_guarantee_names_exists():
    page = brokers.ROOT / "docs/internals/testing.md"
    section = page.read_text().split("\n## The tests of the guarantees\n")[1].split("\n## ")[0]
    tests = re.findall(r"\[(\w+)\]\(([^)]+\.(?:py|rs))\)", section)
    assert tests
    assert [name for name, file in tests if not re.search(rf"\b(def|fn) \w*{name}", (page.parent / file).read_text())] == []
