"""The removal of a node revokes the certificates of its host, and no others."""

import json

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_certificates, node_registry, report_state, samples
from fleet.ledger.nodes.node_certificates import Register
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.model.access.actor import FLEET
from tests.support.ledger.fleet_setup import events_of

OF_A = ["a 0A 0000000a", "a 1A 0000000b"]
OF_B = ["b 0B 0000000a"]


def record(db: Database, issued: list[str], members: str = "", **node_by_host: str) -> None:
    for host, node in node_by_host.items():
        node_registry.register(db, NodeIn(name=node or host), by=FLEET)
    register = Register(node_by_host=node_by_host, galera_members=list(members), issued="\n".join(issued), revoked="")
    node_certificates.record(db, register)


def test_removal_revokes_its_hosts_certificates_and_the_others_learn_of_it(db: Database) -> None:
    record(db, OF_A + OF_B, "a", a="first", b="")

    samples.remove_node(db, "first", by=FLEET)

    assert node_certificates.revoked(db) == OF_A
    state = report_state.read(db, "b")
    assert state is not None
    assert state.revoked_count == len(OF_A)
    [event] = events_of(db, "node removed")
    assert json.loads(event["payload"]).items() >= {"certificates_revoked": True, "is_galera_member": True}.items()


def test_returned_host_keeps_its_new_certificate_until_its_next_removal(db: Database) -> None:
    old, new = OF_A
    record(db, [old], a="")
    samples.remove_node(db, "a", by=FLEET)

    record(db, [old, new], a="")
    assert node_certificates.revoked(db) == [old]

    samples.remove_node(db, "a", by=FLEET)
    assert node_certificates.revoked(db) == [old, new]


def test_controller_without_the_register_erases_nothing(db: Database) -> None:
    record(db, OF_A, a="")
    record(db, [], a="")

    samples.remove_node(db, "a", by=FLEET)

    assert node_certificates.revoked(db) == OF_A


def test_removing_the_old_name_of_a_renamed_node_revokes_nothing(db: Database) -> None:
    record(db, OF_A, a="old")
    record(db, OF_A, a="new")

    samples.remove_node(db, "old", by=FLEET)

    assert node_certificates.revoked(db) == []
