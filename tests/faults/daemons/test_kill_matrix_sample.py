"""A seeded sample of the kill matrix with every victim and nearly every operation. `./dev soak` runs all cases."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.faults import matrix
from tests.faults.cluster import Cluster
from tests.faults.scenarios import AutoEvacuate, AutoReturn, FinishMigration, Idle, IgnoredStop, Scenario
from tests.hypervisor.conftest import host_packages  # noqa: F401  # pytest finds fixtures by name

pytestmark = pytest.mark.system

SEED = 1


def sample(driver: str) -> list[matrix.Case]:
    """On libvirt, kill each victim once, each in another scenario. Simulated nodes run the remaining scenarios."""
    # Left to the soak: a busy machine can miss the short copy, and three scenarios wait for the daemons' slow polls.
    # A finish adds only one write to a migration, and an ignored stop is only one write.
    cases = [one for one in matrix.cases(driver) if one.step.point != matrix.COPYING]
    left_out = {Idle, AutoEvacuate, AutoReturn, FinishMigration, IgnoredStop}
    cases = [one for one in cases if one.step.scenario not in left_out]
    random.Random(SEED).shuffle(cases)
    # A daemon that dies during another one's step loses nothing.
    cases = [one for one in cases if one.victim not in {"api", "worker", "reconciler"} - {one.step.held}]
    if driver == "simulated":
        real = {one.step.scenario for one in sample("libvirt")}
        return list({one.step.scenario: one for one in cases if one.step.scenario not in real}.values())
    chosen: dict[type[Scenario], matrix.Case] = {}
    for victim, _ in reversed(Counter(one.victim for one in cases).most_common()):  # the rarest has the least choice
        case = next(one for one in cases if one.victim == victim and one.step.scenario not in chosen)
        chosen[case.step.scenario] = case
    return list(chosen.values())


@pytest.mark.timeout(900)
@pytest.mark.parametrize("driver", matrix.DRIVERS)
def test_work_survives_sample_of_kills(request: pytest.FixtureRequest, driver: str) -> None:
    """The cases are one test, so that only one of pytest's processes pays for the cluster."""
    with ExitStack() as stack:
        cluster = Cluster(
            stack, matrix.POINTS, request.getfixturevalue("host_packages") if driver == "libvirt" else None
        )
        stack.callback(lambda: print(cluster.rig.logs()))
        for case in sample(driver):
            matrix.run(cluster, case)
