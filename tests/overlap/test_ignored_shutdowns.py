"""Guests that do not obey a request to shut down, while other work meets them."""

import pytest

from tests.overlap.guests import Guest
from tests.overlap.runs import explore, play
from tests.overlap.themes import theme_of
from tests.support.scale.sizes import sized

GUEST = """
    node n1 2 nfs
    create a
    run n1 a.create
    node n2 2 nfs"""


@pytest.fixture(autouse=True)
def ignoring_guests(monkeypatch):
    monkeypatch.setattr(Guest, "ignores_shutdown", True)


@pytest.mark.parametrize(
    ("steps", "result"),
    [
        ("power a stop", "running on n1"),
        ("power a reboot", "running on n1"),
        ("power a stop; power a start", "running on n1"),
        ("power a stop; migrate a n2", "running on n2"),
        ("power a stop; run n1 a.stop; power a force-stop", "stopped on n1"),
        ("power a stop; run n1 a.stop hypervisor.stop; kill_worker n1", "running on n1"),
        ("halt a pause; run n1 watcher; power a stop", "running on n1"),
        ("power a stop; power_off n1; evacuate n1; lead", "stopped on n2"),
    ],
)
def test_only_force_or_a_recovery_ends_the_guest(steps, result):
    assert play("\n".join([GUEST, *steps.split(";")])) == {"a": result}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(4, soak=200)))
def test_random_steps_break_no_invariant(seed):
    run = explore(seed, theme_of(seed))

    assert run.violation is None, run.report()
