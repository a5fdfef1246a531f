"""The whole pipeline under faults, with its source database as the oracle. topology.py has what runs, and faults.py what strikes it.

KLAMM_SEED chooses a plan in place of the short one. KLAMM_PIPELINE overrides fields of plan.py, as in "nodes=3 faults=kill,pause".
A failure leaves a folder in KLAMM_EVIDENCE, or else in target/pipeline.
"""

import os
import tempfile
import time
import traceback
from pathlib import Path

import pytest
from audit import STALLED_WORK, check_planted_differences
from faults import FAULTS
from hazard_copies import failures
from hazards import HAZARDS, HazardTable
from plan import Plan
from running_pipeline import Pipeline
from services import path_with_seaweedfs

from broker import ROOT
from client import eventually


def inject_faults(pipeline):
    """Yields a finding when destinations stand still. Further faults would only hide the cause."""
    dice = pipeline.plan.dice("faults")
    if stalled := pipeline.audit.wait_for_progress():
        yield f"before any fault, no more rows reach {', '.join(stalled)}"
        return
    for moment, fault in enumerate(pipeline.plan.faults):
        time.sleep(dice.uniform(0, 1))
        pipeline.losses.plant()
        pipeline.hazard_audit.strike(moment)
        pipeline.note(fault)
        FAULTS[fault](pipeline, dice)
        pipeline.note("  is over")
        pipeline.site.wait_until_in_sync()
        if stalled := pipeline.audit.wait_for_progress():
            yield f"after {fault}, no more rows reach {', '.join(stalled)}"
            return


def run(pipeline, disturb):
    pipeline.start()
    pipeline.note("the load begins")
    findings = list(disturb(pipeline))
    for finding in findings:
        pipeline.note(finding)
    pipeline.hazard_audit.finish()
    pipeline.bank.stop()
    # Every partition gets rows behind those that a task may still repeat.
    pipeline.bank.burst(60)
    if pipeline.shop_audit:
        pipeline.shop_audit.shop.finish()
    pipeline.note("the load has ended")
    findings += pipeline.audit.findings()
    findings += pipeline.losses.findings()
    if pipeline.shop_audit:
        findings += pipeline.shop_audit.findings()
    findings += pipeline.hazard_audit.findings()
    for site in pipeline.sites:
        site.assert_alive()
        findings += [f"node {number} of {site.name} has panicked" for number, log in site.said().items() if "panicked" in log]
    if findings:
        raise AssertionError("\n".join(["the audit has found:", *findings]))
    problems = lambda: pipeline.hazard_audit.unexplained(pipeline.site.problems())
    eventually(lambda: not any(problem["name"] in STALLED_WORK for problem in problems()), "/health reports no stalled work")
    for standby in pipeline.sites[1:]:
        # The reversed link has to complete cuts too.
        standby.klamm("standby", "sync")
    pipeline.note(f"all {sum(each.expected.total() for each in pipeline.audit.destinations)} rows are right")
    if pipeline.plan.plants:
        plant_differences(pipeline)


def plant_differences(pipeline):
    for application in pipeline.applications:
        application.remove()
    pipeline.hazard_audit.check_planted_faults()
    dice = pipeline.plan.dice("planting")
    with pipeline.postgres.connect() as connection:
        for destination in pipeline.audit.destinations:
            check_planted_differences(destination, connection, dice)


def run_and_keep_evidence(plan, scratch, disturb):
    with Pipeline(plan, scratch) as pipeline:
        pipeline.note(f"KLAMM_PIPELINE='{plan}'")
        try:
            run(pipeline, disturb)
        except (Exception, pytest.fail.Exception):
            parent = ROOT / os.environ.get("KLAMM_EVIDENCE", "target/pipeline")
            parent.mkdir(parents=True, exist_ok=True)
            folder = Path(tempfile.mkdtemp(prefix=f"{plan.seed}-", dir=parent))
            (folder / "failure.txt").write_text(traceback.format_exc())
            pipeline.note(f"logs and differing rows are in {folder}")
            pipeline.keep_evidence(folder)
            raise


def test_each_destination_equals_the_source_database_after_faults(tmp_path, monkeypatch, deadline):
    monkeypatch.setenv("PATH", path_with_seaweedfs())
    seed = os.environ.get("KLAMM_SEED")
    plan = (Plan.of_seed(int(seed)) if seed else Plan()).with_choices(os.environ.get("KLAMM_PIPELINE", ""))
    run_and_keep_evidence(plan, tmp_path, inject_faults)


@pytest.mark.parametrize("first", [0, 987_654_321])
def test_twenty_seeds_in_a_row_have_every_fault_and_hazard_and_their_printed_plans_repeat_them(first):
    plans = [Plan.of_seed(seed) for seed in range(first, first + 20)]
    assert {fault for plan in plans for fault in plan.faults} == set(FAULTS)
    assert {hazard for plan in plans for hazard in plan.hazards} == set(HAZARDS)
    assert [Plan().with_choices(str(plan)) for plan in plans] == plans


@pytest.mark.parametrize(("kind", "is_source", "message", "is_justified"), [
    ("truncate", False, "a TRUNCATE has emptied public.chart_1", True),
    ("truncate", False, "a TRUNCATE has emptied public.chart_2", False),
    ("truncate", False, "clinic_1.public.chart_1: the connection is refused", False),
    ("using", False, "a TRUNCATE has emptied public.chart_1", False),
    ("using", False, "the column observed has another type", False),
    ("timestamp", False, "the column observed has another type", True),
    ("rename-column", True, "the masked column ssn was renamed", True),
    ("rename-column", False, "the masked column ssn was renamed", False),
    ("enum-label", True, "the mask of ssn cannot apply", False),
])
def test_a_stop_counts_only_with_the_reason_that_was_drawn_for_its_table(kind, is_source, message, is_justified):
    assert HazardTable(Plan(), 1, kind).justifies(message, is_source) == is_justified


def test_the_warning_of_a_running_task_is_no_stop():
    tasks = [{"state": "RUNNING", "trace": "a TRUNCATE was skipped"}, {"state": "FAILED", "trace": "no such table"}]
    assert failures({"connector": {"state": "RUNNING"}, "tasks": tasks}) == ["no such table"]
