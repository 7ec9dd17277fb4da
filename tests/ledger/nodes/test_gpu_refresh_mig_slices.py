"""Slicing and unslicing MIG cards: a card is never allocated whole while it has slices."""

from __future__ import annotations

from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.model.capacity.admission import Admitted, Refused
from fleet.model.errors import InvalidRequest
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.gpu_setup import ask, card, slice_of


def admitted(db: Database, wanted: Any) -> Admitted:
    outcome = fleet_setup.admit(db, wanted)
    assert isinstance(outcome, Admitted), outcome
    return outcome


def republish(db: Database, name: str, **more: Any) -> None:
    fleet_setup.publish(db, name, cpus=1000, **more)


def test_sliced_cards_are_not_allocated_whole(db: Database) -> None:
    cards = [card(f"GPU-{at}") for at in range(8)]
    node_id = gpu_setup.node(db, "n", gpus=cards, mig_instances=[])
    holder = ask(node_id)
    admitted(db, holder)
    cut = [card(f"GPU-{at}", mig_mode=True) for at in range(8)]
    slices = [slice_of(one, f"MIG-{at}-{part}", kind="a100") for at, one in enumerate(cut) for part in range(7)]

    republish(db, "n", gpus=cut, mig_instances=slices)

    view = node_registry.get(db, "n")
    assert view is not None
    inventory = view.gpus.inventory()
    assert sum(one.is_free for one in inventory.devices) == 0
    assert sum(one.is_free for one in inventory.instances) == 56
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    assert len(fleet_setup.events_of(db, "instance bound to a gpu that is cut into slices")) == 2
    got = [admitted(db, ask(node_id, 7, "a100", "1g.10gb")).gpu_uuids for _ in range(8)]
    assert len({uuid for uuids in got for uuid in uuids}) == 56
    assert isinstance(fleet_setup.admit(db, ask(node_id, 1, "", "1g.10gb")), Refused)
    fleet_setup.assert_exact(db)

    republish(db, "n", gpus=cards, mig_instances=[])
    assert sum(gpu_setup.states(db, node_id).values()) == 56
    assert len(fleet_setup.events_of(db, "instance bound to a gpu that is gone")) == 2 * 56
    assert admitted(db, ask(node_id)).gpu_uuids == ("GPU-1",)
    fleet_setup.assert_exact(db)


def test_parent_of_slice_is_never_whole_whatever_its_reported_mode(db: Database) -> None:
    parent, other = card("GPU-a"), card("GPU-b")
    part = slice_of(parent, "MIG-a")
    node_id = gpu_setup.node(db, "n", gpus=[parent, other], mig_instances=[part])
    for _ in range(2):
        republish(db, "n", gpus=[parent, other], mig_instances=[part])
        republish(db, "n", gpus=[parent, other])

    (event,) = fleet_setup.events_of(db, "gpus not taken in")
    assert "'GPU-a' of 'n' must be in MIG mode: 'MIG-a' is a slice of it" in event["payload"]
    assert admitted(db, ask(node_id)).gpu_uuids == ("GPU-b",)
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    assert admitted(db, ask(node_id, 1, "", "1g.10gb")).gpu_uuids == ("MIG-a",)
    with pytest.raises(InvalidRequest, match="'GPU-a' of 'n' must be in MIG mode"):
        republish(db, "n", gpus=[parent, other], mig_instances=[part], strict_gpus=True)

    # The card is whole again when its slices are gone.
    republish(db, "n", gpus=[parent, other], mig_instances=[])
    assert admitted(db, ask(node_id)).gpu_uuids == ("GPU-a",)
    fleet_setup.assert_exact(db)


def test_slices_reported_alone_mark_known_parent_as_sliced(db: Database) -> None:
    parent = card("GPU-a")
    node_id = gpu_setup.node(db, "n", gpus=[parent], mig_instances=[])
    republish(db, "n", mig_instances=[slice_of(parent, "MIG-a"), slice_of(parent, "MIG-b")])

    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    assert gpu_setup.states(db, node_id) == {"GPU-a": False, "MIG-a": False, "MIG-b": False}
