"""New UEFI variables and a new TPM come once, and only on request, wherever their worker or host dies."""

import pytest

from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, instance, latest, recover
from tests.overlap.settling import settle, settle_and_check


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, "node n1 4; create a; run n1 a.create; node n2 4; power a force-stop; run n1 a.stop")
        yield world


def entries(world, kind):
    history = world.nodes[instance(world).node].host.history(world.uuids["a"])
    return [entry for entry in history if entry.startswith(kind)]


@pytest.mark.parametrize("meanwhile", ["kill_worker n1; start_worker n1", "power_off n1; power_on n1"])
def test_interrupted_start_resets_the_variables_once(world, meanwhile):
    do(world, f"reset_variables a; power a start; run n1 a.start hypervisor.start; {meanwhile}")
    settle(world)

    assert len(entries(world, "variables")) == 1
    assert "variables_reset" not in instance(world).request
    settle_and_check(world)


def test_guest_whose_host_dies_during_its_first_boot_with_a_tpm_gets_another_only_on_request(world):
    do(world, "tpm a; power a start; run n1 a.start hypervisor.guest; run n1 a.start power.done")
    do(world, "power_off n1; evacuate n1 rebuild; lead; run n2 a.evacuate")
    recover(world)
    assert instance(world).node == "n2"
    do(world, "power a start")
    settle(world)
    assert "--new-tpm" in latest(world, "a.start")["error"]

    do(world, "new_tpm a; run n2 a.start hypervisor.start; kill_worker n2; start_worker n2")
    settle(world)

    assert (instance(world).state, len(entries(world, "tpm"))) == ("running", 1)
    settle_and_check(world)
