"""How a node's migration endpoint is stored."""

from dataclasses import asdict

from fleet.api.routers.nodes import WorkerAnswer
from fleet.ledger.nodes import abilities, node_registry
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.nodes.abilities import Abilities
from tests.support.services.placement_setup import context, node


def test_endpoint_is_stored_whole_and_shown_in_the_keys_of_the_api(db):
    node(db, context(db), "n1")
    endpoint = MigrationEndpoint(
        uri="qemu+tls://n1/system", shared_cpus="0-7", unshared_cells=(1,), network_access={"vms": "<source/>"}
    )

    node_registry.report_worker(db, "n1", asdict(Abilities(version="1", landing=endpoint)))

    assert [found.endpoint for found in abilities.listing(db)] == [endpoint]
    stored = node_registry.get(db, "n1").worker
    assert [name for name in stored if name.startswith("landing")] == ["landing"]
    shown = WorkerAnswer.model_validate(stored).model_dump()
    assert {name: value for name, value in shown.items() if name.startswith("landing")} == {
        "landing": {"uri": "qemu+tls://n1/system", "guests": "", "images": "", "networks": {}},
        "landing_cpus": {"shared_cpus": "0-7", "unshared_cells": [1]},
        "landing_access": {"vms": "<source/>"},
    }
