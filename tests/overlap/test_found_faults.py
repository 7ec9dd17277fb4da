"""The shrunk steps of each fault that the simulation has found."""

from tests.overlap.runs import play


def test_a_node_that_was_registered_again_releases_the_charge_of_a_cancelled_create():
    play("""
        node n1
        remove n1
        register n1
        create a
        cancel a.create
    """)


def test_a_source_that_lost_its_power_after_the_switch_does_not_abort_the_migration():
    settled = play("""
        node n1
        create a
        run n1 a.create
        node n2
        migrate a
        run n2 a.migrate
        run n1 a.migrate hypervisor.migrating
        transfer n1 a  # the guest runs on n2, and n1 has not undefined it yet
        power_off n1
    """)
    assert settled == {"a": "running on n2"}


def test_a_guest_that_has_just_left_for_a_lost_node_returns_with_that_node():
    settled = play("""
        node n1
        create a
        run n1 a.create
        node n2
        migrate a
        run n2 a.migrate
        run n1 a.migrate migrate.sent
        power_off n2
        remove_lost n2
        register n2
    """)
    assert settled == {"a": "stopped on n2"}


def test_a_stopped_guest_that_arrived_just_before_its_source_was_fenced_is_kept():
    settled = play("""
        node n1
        create a
        run n1 a.create
        power a stop
        run n1 a.stop
        node n2
        migrate a
        run n2 a.migrate
        run n1 a.migrate migrate.sent
        power_off n1
        evacuate n1
        lead
    """)
    assert settled == {"a": "stopped on n2"}


def test_an_unfinished_fork_keeps_its_room_on_a_fenced_node():
    settled = play("""
        node n1 2
        create a
        run n1 a.create
        fork a b
        run n1 b.fork fork.done
        power_off n1
        evacuate n1
        lead
        power_on n1
        uncordon n1
        create c 1 waiting
    """)
    assert settled == {"a": "running on n1", "b": "stopped on n1", "c": "error on None"}
