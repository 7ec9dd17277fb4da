"""Both nodes of a migration die during the copy. Only the operator may give the newest disk up."""

import pytest

from fleet.model.errors import Conflict
from fleet.services.inventory import nodes
from tests.overlap.runs import play, simulated_world, take
from tests.overlap.settling import settle, settle_and_check

COPYING, SWITCHED, LEFT = range(3)  # how far libvirt has come


def both_dead(phase: int, storage: str = "") -> str:
    """The guest was moving from n1 to n2. `storage` is that of n2."""
    transfers = "transfer n1 a\n" * phase
    return f"""
        node n1
        create a
        run n1 a.create
        node n2 3 {storage}
        migrate a
        run n2 a.migrate
        run n1 a.migrate hypervisor.migrating
        {transfers} power_off n1
        power_off n2
    """


def both_fenced(phase: int, storage: str = "") -> str:
    return f"""{both_dead(phase, storage)} evacuate n2 rebuild
        evacuate n1 rebuild
        lead
    """


@pytest.mark.matrix
@pytest.mark.parametrize("storage", ["", "nfs"])
@pytest.mark.parametrize(("phase", "home"), [(COPYING, "n1"), (SWITCHED, "n2"), (LEFT, "n2")])
def test_the_newest_disk_outlasts_a_rebuild_that_does_not_finish(phase, home, storage):
    settled = play(f"""{both_fenced(phase, storage)} node n3 3 {storage}
        wait 20
        lead
        power_on n2
        run n2 a.clean
        cancel a.evacuate
    """)
    assert settled == {"a": f"running on {home}"}


def test_a_rebuild_that_waits_for_the_destination_gives_way_to_the_guest_there():
    settled = play(f"""{both_fenced(SWITCHED, "nfs")} node n3 3 nfs
        wait 20
        lead
        run n3 a.evacuate
        power_on n2
        reconcile returned
        run n2 a.start
        lead
    """)
    assert settled == {"a": "running on n2"}


def test_a_rebuild_continues_once_the_destination_has_returned_without_the_guest():
    settled = play(f"""{both_fenced(COPYING, "nfs")} node n3 3 nfs
        wait 20
        lead
        power_on n2
        reconcile returned
        run n2 a.clean
        run n3 a.evacuate
    """)
    assert settled == {"a": "running on n3"}


@pytest.mark.parametrize(("phase", "result"), [(COPYING, "stopped on n1"), (SWITCHED, "running on n2")])
def test_the_newest_disk_outlasts_a_fenced_source_that_is_given_up(phase, result):
    settled = play(f"""{both_fenced(phase)} remove_lost n1
        power_on n2
        reconcile returned
        run n2 a.clean
        register n1
    """)
    assert settled == {"a": result}


@pytest.mark.parametrize("way_out", ["power_on n2", "remove_lost n2"])
def test_a_source_that_returns_keeps_its_room_until_the_doubt_ends(way_out):
    script = f"""{both_fenced(COPYING)} remove_lost n1
        power_on n1 unheard
        register n1
        run n1 comparison
    """
    with simulated_world() as world:
        for line in script.strip().splitlines():
            take(world, line)
        assert nodes.get(world.db, "n1").state == "created"

        take(world, way_out)
        settle(world)

        assert nodes.get(world.db, "n1").state == "active"
        assert settle_and_check(world) == {"a": "stopped on n1"}


def test_the_clean_up_that_remembers_the_destination_cannot_be_cancelled():
    with pytest.raises(Conflict, match="either node of a migration may have the guest"):
        play(f"{both_fenced(SWITCHED)} cancel a.clean")


def test_a_copy_from_before_a_rebuild_does_not_return_when_the_guest_is_lost_again():
    settled = play(f"""{both_fenced(SWITCHED)} node n3
        wait 20
        lead
        run n3 a.evacuate
        lead
        lead
        power_on n1
        uncordon n1
        run n1 a.clean
        wait 20
        migrate a n1
        run n1 a.migrate
        run n3 a.migrate
        run n1 a.migrate
        power_off n1
        evacuate n1
        lead
    """)
    assert settled == {"a": "running on n1"}


def test_a_copy_on_shared_storage_that_may_be_unfinished_is_not_booted():
    settled = play(f"""{both_dead(COPYING, "nfs")} node n3 3 nfs
        remove_lost n1
        evacuate n2
        lead
        lead
        register n1
    """)
    assert settled == {"a": "stopped on n1"}
