"""The gate's part of the matrix. `run` has the whole."""

import os
import shutil

import pytest
from events import EVENTS
from excuses import excused
from libraries import LIBRARIES
from servers import KlammCluster
from trial import Trial

# Beside the gate's other suites, everything is several times slower.
STALL_SECONDS = 240


@pytest.mark.skipif(bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own")
@pytest.mark.parametrize(
    ("library_names", "event_names"),
    [
        pytest.param(("kafka-python-2", "kafka-python-3"), ("pause-4s", "kill"), id="kafka-python"),
        pytest.param(
            ("sarama", "franz-go"),
            ("kill", "restart-of-all"),
            id="go",
            marks=pytest.mark.skipif(not shutil.which("go"), reason="there is no go"),
        ),
    ],
)
def test_libraries_with_their_defaults_go_on_after_the_events(tmp_path, library_names, event_names):
    events = [event for event in EVENTS if event.name in event_names]
    libraries = [library for library in LIBRARIES if library.name in library_names]
    assert (len(libraries), len(events)) == (len(library_names), len(event_names))
    accepted = excused()
    results = dict(Trial(KlammCluster, 3, tmp_path, events, accepted, STALL_SECONDS).run(libraries))
    assert list(results) == events
    assert {failure: text for failures in results.values() for failure, text in failures.items() if failure not in accepted} == {}
