"""The last release, $KLAMM_BIN_BEFORE, sets up the whole pipeline with a standby. It is upgraded under load, goes back, and is upgraded again."""

import os
from pathlib import Path

from default_clients import ConfluentClients, KafkaPythonClients
from faults import standby_switch
from plan import Plan
from services import path_with_seaweedfs
from test_pipeline import run_and_keep_evidence

from broker import klamm_binary


def restart_each_node(pipeline, binary, clients):
    for site in pipeline.sites:
        for number, node in site.nodes.items():
            pipeline.note(f"node {number} of {site.name} gets {binary}")
            node.stop()
            node.binary = binary
            node.start()
            site.wait_until_in_sync()
            for each in clients:
                each.wait_for_progress()


def test_no_row_is_lost_and_no_client_gets_an_error_in_an_upgrade_and_its_rollback(tmp_path, monkeypatch, deadline):
    old, new = Path(os.environ["KLAMM_BIN_BEFORE"]).resolve(), klamm_binary()
    monkeypatch.setenv("PATH", path_with_seaweedfs())
    monkeypatch.setenv("KLAMM_BIN", str(old))

    def upgrade(pipeline):
        clients = [pipeline.own(kind(pipeline.site)) for kind in (KafkaPythonClients, ConfluentClients)]
        assert pipeline.audit.wait_for_progress() == []
        for binary in (new, old, new):
            restart_each_node(pipeline, binary, clients)
            monkeypatch.setenv("KLAMM_BIN", str(binary))
            if stalled := pipeline.audit.wait_for_progress():
                yield f"with {binary}, no more rows reach {', '.join(stalled)}"
                return
            pipeline.standby.klamm("standby", "sync")
        for each in clients:
            each.finish()
            pipeline.note(f"{each.topic} has got its {each.sent} records, and {len(each.received) - each.sent} duplicates")
        # So the audit reads what the standby has copied.
        standby_switch(pipeline, None)
        pipeline.site.wait_until_in_sync()

    # The last release would fail the hazards.
    run_and_keep_evidence(Plan(nodes=3, plants=0, faults=("standby-switch",), hazards=()), tmp_path, upgrade)
