"""A guest is resumed after a panic or a full pool, at each call of an operation on it."""

from itertools import count

import pytest

from fleet.agent.watches.full_pools import RETRY_SECONDS
from tests.overlap.choices import jobs
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do
from tests.overlap.settling import settle, settle_and_check

GUEST = "node n1 4 nfs; pool n1 nfs; create a; run n1 a.create; node n2 4 nfs; pool n2 nfs"
# The steps before the command, and the step that resumes the guest.
WATCHES = {
    "panic": ("halt a panic", "watch_panics n1"),
    "full pool": ("halt a no-room; run n1 watcher; run n1 watcher hypervisor.resume_after_full_pool", "run n1 watcher"),
}
OUTCOMES = {
    "migrate a n2": {"running on n2", "running on n1"},  # a panicked guest is not sent
    "move_disk a root": {"running on n1"},
    "power a force-stop": {"stopped on n1"},
    "power a force-reboot": {"running on n1"},
    "delete a": {None},
}


def advance(world, calls):
    """False: the work has ended with fewer calls."""
    for _ in range(calls):
        attempts = [job for job in jobs(world) if " a." in job]
        if not attempts:
            return False
        do(world, f"run {attempts[0]} 1")
    return True


@pytest.mark.slow
@pytest.mark.parametrize("command", OUTCOMES)
@pytest.mark.parametrize("watch", WATCHES)
def test_resume_at_any_moment_breaks_no_operation(watch, command):
    halt, resume = WATCHES[watch]
    for calls in count():
        with simulated_world() as world:
            do(world, f"{GUEST}; {halt}; {command}")
            if not advance(world, calls):
                break
            do(world, resume)
            settle(world)
            do(world, f"wait {RETRY_SECONDS:.0f}; run n1 watcher")  # the resume may have yielded to the operation
            assert settle_and_check(world).get("a") in OUTCOMES[command], f"after {calls} calls"
    assert calls > 2


def test_guest_that_a_full_pool_has_paused_runs_after_a_migration():
    with simulated_world() as world:
        do(world, "node n1 2; create a; run n1 a.create; node n2 2; halt a no-room; run n1 watcher; migrate a n2")
        assert settle_and_check(world) == {"a": "running on n2"}
