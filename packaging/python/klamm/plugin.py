"""The fixtures `klamm` and `klamm_session`. pytest finds them once the package is installed."""

from collections.abc import Iterator

import pytest

from . import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "klamm(nodes=1, seed=None, settings=None): the cluster of the fixture klamm")


@pytest.fixture
def klamm(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A cluster for this test alone. The mark `klamm` has its arguments; a seed's path begins at the test's folder."""
    mark = request.node.get_closest_marker("klamm")
    arguments = dict(zip(("nodes", "seed", "settings", "timeout"), mark.args), **mark.kwargs) if mark else {}
    if arguments.get("seed") is not None:
        arguments["seed"] = request.path.parent / arguments["seed"]
    with Cluster(**arguments) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def klamm_session() -> Iterator[Cluster]:
    """One node that all tests share."""
    with Cluster() as cluster:
        yield cluster
