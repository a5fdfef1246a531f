"""The audit uses the clusters and servers of two other suites."""

import os
import signal
import sys
from pathlib import Path

import pytest

sys.path += [str(Path(__file__).parents[1] / suite) for suite in ("cluster", "connect")]

# Arrow's client of S3 would ask a cloud's metadata service for its region.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
# tests/suites.py sets this, but the plan chooses the shards.
os.environ.pop("KAFKA_KLAMM_SHARDS", None)

# tests/suites.py kills a suite a little later, which would leave the servers running, and no logs.
RUN_SECONDS_MAX = 1300


@pytest.fixture
def deadline():
    previous = signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"the run has not ended in {RUN_SECONDS_MAX} s"))
    signal.alarm(RUN_SECONDS_MAX)
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, previous)
