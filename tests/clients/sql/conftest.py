import broker as brokers
import pytest


@pytest.fixture(scope="module")
def broker():
    """One broker with its SQL for the tests of a module."""
    anywhere = "http://127.0.0.1:0"
    started = brokers.Klamm(**{"klamm.sql.listeners": anywhere, "klamm.registry.listeners": anywhere})
    yield started
    said = started.log.read_text(errors="replace")
    started.remove()
    assert "panicked" not in said, said[-4000:]


@pytest.fixture(scope="module")
def url(broker):
    """Where its SQL listens."""
    return broker.url("SQL")


@pytest.fixture(scope="module")
def registry(broker):
    """Where its schema registry listens."""
    return broker.url("schema registry")
