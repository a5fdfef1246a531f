"""A link of the last release, $KLAMM_BIN_BEFORE, goes on while only one of its clusters is upgraded, and then both."""

import contextlib
import os
from pathlib import Path

import pytest
from databases import Postgres
from sinks import TOPIC, Sinks
from standbys import losses
from test_standby import records
from two_sites import Site, as_in_manual

import broker as brokers

SETTINGS = {"klamm.connect.listeners": "http://127.0.0.1:0"}


def restart(site, binary):
    for node in site.nodes.values():
        node.stop()
        node.binary = binary
        node.start()
    site.wait_for_brokers()


def assert_copies(primary, standby, sinks):
    sinks.write(primary)
    as_in_manual("sync", standby)
    assert sorted(records(standby, TOPIC)) == sorted(records(primary, TOPIC))
    sinks.await_topic(primary)


@pytest.mark.parametrize("upgraded_first", ["primary", "standby"])
def test_a_link_and_the_keys_of_a_sink_last_through_an_upgrade(monkeypatch, upgraded_first):
    before, after = Path(os.environ["KLAMM_BIN_BEFORE"]), brokers.klamm_binary()
    with contextlib.ExitStack() as stack:
        postgres = Postgres()
        stack.callback(postgres.remove)
        with monkeypatch.context() as last_release:
            last_release.setenv("KLAMM_BIN", str(before))
            sites = [stack.enter_context(Site(**SETTINGS)) for _ in range(2)]
            standby, primary = sites
            sinks = Sinks(standby, postgres)
            as_in_manual("create", primary, other=standby)
            assert_copies(standby, primary, sinks)
            as_in_manual("switch", primary)
            assert_copies(primary, standby, sinks)
        keys = {row[1] for row in sinks.history()}

        early, late = (primary, standby) if upgraded_first == "primary" else (standby, primary)
        restart(early, after)
        assert_copies(primary, standby, sinks)
        sinks.assert_replay_adds_no_row(primary)
        for words in "drill start", "drill end":
            as_in_manual(words, standby)
        assert_copies(primary, standby, sinks)
        restart(early, before)
        assert_copies(primary, standby, sinks)

        for site in early, late:
            restart(site, after)
        assert_copies(primary, standby, sinks)
        known = [losses(site) for site in sites]
        as_in_manual("switch", standby)
        primary, standby = standby, primary
        assert_copies(primary, standby, sinks)
        sinks.assert_replay_adds_no_row(primary)
        assert [losses(site) for site in sites] == known

        # Without the link, the settings of the switches are gone too.
        for site in standby, primary:
            as_in_manual("remove", site)
        sinks.assert_replay_adds_no_row(primary)
        assert {row[1] for row in sinks.history()} == keys


def test_a_drill_begins_and_ends_while_only_the_link_of_a_standby_is_upgraded(monkeypatch):
    after = brokers.klamm_binary()
    with contextlib.ExitStack() as stack:
        with monkeypatch.context() as last_release:
            last_release.setenv("KLAMM_BIN", os.environ["KLAMM_BIN_BEFORE"])
            primary = stack.enter_context(Site())
            standby = stack.enter_context(Site(3))
            as_in_manual("create", standby, other=primary)
        # The broker with the lowest id runs the link. While it is down, another node is the controller, and stays so.
        lowest = standby.nodes[1]
        lowest.stop()
        standby.klamm("config", "set", "--all-brokers", "message.max.bytes=2000000")
        lowest.binary = after
        lowest.start()
        standby.wait_for_brokers()
        primary.klamm("produce", TOPIC, given="lamp\n")
        for words in "sync", "drill start", "drill end", "sync":
            as_in_manual(words, standby)
        assert records(standby, TOPIC) == records(primary, TOPIC)
