"""A seeded sample of the kill matrix: each victim once on each driver. `./dev soak` runs all cases."""

from __future__ import annotations

import random
from contextlib import ExitStack

import pytest

from tests.faults import matrix
from tests.faults.cluster import Cluster
from tests.hypervisor.conftest import host_packages  # noqa: F401  # pytest finds fixtures by name

SEED = 1


def sample(driver: str) -> list[matrix.Case]:
    """Return one case for each victim, and one for the worker in each kind of operation."""
    # A busy machine can miss the short copy, so that step is left to the soak.
    cases = [case for case in matrix.cases(driver) if case.step.point != matrix.COPYING]
    random.Random(SEED).shuffle(cases)
    # An API or a worker that dies during the other one's step loses nothing.
    relevant = [
        case for case in cases if case.victim not in {"api", "worker"} or case.step.point.startswith(case.victim)
    ]
    return list({(case.victim, case.victim == "worker" and case.step.kind): case for case in relevant}.values())


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("driver", matrix.DRIVERS)
def test_b19_work_survives_sample_of_kills(request: pytest.FixtureRequest, driver: str) -> None:
    """The cases are one test, so that only one of pytest's processes pays for the cluster."""
    with ExitStack() as stack:
        cluster = Cluster(
            stack, matrix.POINTS, request.getfixturevalue("host_packages") if driver == "libvirt" else None
        )
        stack.callback(lambda: print(cluster.rig.logs()))
        for case in sample(driver):
            matrix.run(cluster, case)
