"""Every case of the kill matrix (tests/faults/matrix.py), on both drivers and with Ceph's blocklist."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.faults import matrix
from tests.faults.ceph_level import CephCluster
from tests.faults.cluster import Cluster

Shared = tuple[ExitStack, dict[str, Cluster]]


@pytest.fixture(scope="module")
def shared() -> Iterator[Shared]:
    """The healthy cluster left by the previous case, keyed by driver, and the stack that stops it."""
    with ExitStack() as stack:
        yield stack, {}


def new_cluster(request: pytest.FixtureRequest, stack: ExitStack, driver: str) -> Cluster:
    if driver == matrix.CEPH:
        request.getfixturevalue("ceph_commands")
        return CephCluster(stack, matrix.POINTS, request.getfixturevalue("ceph"))
    return Cluster(stack, matrix.POINTS, request.getfixturevalue("host_packages") if driver == "libvirt" else None)


@pytest.mark.parametrize(
    ("driver", "case"),
    [(driver, case) for driver in (*matrix.DRIVERS, matrix.CEPH) for case in matrix.cases(driver)],
    ids=str,
)
def test_work_survives_kill(request: pytest.FixtureRequest, shared: Shared, driver: str, case: matrix.Case) -> None:
    stack, kept = shared
    cluster = kept.get(driver)
    kept.clear()
    if cluster is None:
        stack.close()
        cluster = new_cluster(request, stack, driver)
    # A delete can end before the API that its case has killed listens again.
    cluster.wait(lambda: cluster.api.status("/readyz") == 200, "the API is ready")
    # The whole matrix takes longer than a token lasts.
    cluster.client.close()
    cluster.client = cluster.api.client(new_token=True)
    try:
        matrix.run(cluster, case)
    except BaseException:
        print(cluster.rig.logs())
        raise
    kept[driver] = cluster
