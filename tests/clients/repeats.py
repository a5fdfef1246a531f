"""Marks a test, or one of its parameters, that repeats another one of the gate. List its file under WITH_REPEATS in tests/levels.py."""

import os

import pytest

repeat = pytest.mark.skipif(not os.environ.get("KLAMM_REPEATS"), reason="it is a repeat, which KLAMM_REPEATS=1 runs")


def with_repeats(parameters, *repeats):
    return [pytest.param(each, marks=repeat) if each in repeats else each for each in parameters]
