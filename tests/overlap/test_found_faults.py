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
