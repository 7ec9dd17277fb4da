"""Paused and crashed guests, while other work meets them."""

from tests.overlap.runs import play

GUEST = """
    node n1 2 nfs
    create a
    run n1 a.create
    node n2 2 nfs"""
PAUSED = f"""{GUEST}
    halt a pause
    run n1 watcher"""
CRASHED = f"""{GUEST}
    restart_policy a on-failure
    halt a crash
    run n1 watcher"""
EVACUATION = """
    power_off n1
    evacuate n1
    lead
    wait 20
    lead
    wait 20
    lead
    run n2 a.evacuate"""


def test_a_drain_moves_a_paused_guest_without_resuming_it():
    assert play(f"{PAUSED}\n drain n1\n lead") == {"a": "paused on n2"}


def test_an_evacuation_boots_a_paused_guest():
    assert play(f"{PAUSED}{EVACUATION}") == {"a": "running on n2"}


def test_an_evacuation_boots_a_guest_whose_restart_waits():
    assert play(f"{CRASHED}{EVACUATION}") == {"a": "running on n2"}


def test_a_migration_waits_for_a_restart():
    assert play(f"{CRASHED}\n migrate a n2") == {"a": "running on n2"}


def test_a_hard_reboot_ends_although_its_worker_dies_while_the_power_is_off():
    steps = f"""{PAUSED}
        power a force-reboot
        run n1 a.reboot hypervisor.start
        kill_worker n1
    """
    assert play(steps) == {"a": "running on n1"}
