"""Instances that require each other, while their moves meet other trouble. `a`, `c` and `e` have one tenant."""

from tests.overlap.runs import play

PAIR = """
    node n1 4 nfs
    create a 1 tagged
    run n1 a.create
    create c 1 attached
    run n1 c.create
    create e 1 attached
    run n1 e.create
    delete a
    run n1 a.delete
    node n2 1 nfs
    node n3 2 nfs
"""


def test_a_drain_moves_a_pair_although_the_worker_dies_during_one_move():
    settled = play(f"""{PAIR.rstrip()}
        drain n1
        lead
        run n3 c.migrate
        run n1 c.migrate hypervisor.migrating
        kill_worker n1
    """)
    assert settled == {"c": "running on n3", "e": "running on n3"}


def test_an_evacuation_takes_over_from_a_drain_that_has_reserved_for_a_pair():
    settled = play(f"""{PAIR.rstrip()}
        drain n1
        lead
        power_off n1
        evacuate n1
        lead
        wait 20
        lead
        wait 20
        lead
        run n3 c.evacuate
        run n3 e.evacuate
    """)
    assert settled == {"c": "running on n3", "e": "running on n3"}
