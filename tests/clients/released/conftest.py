"""The suite runs in a network namespace of its own, and does not leave it: give it a process of its own."""

import pytest
from network import enter_own_network


@pytest.fixture(scope="session", autouse=True)
def has_own_network():
    return enter_own_network()
