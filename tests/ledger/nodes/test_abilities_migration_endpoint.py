"""How a node's migration endpoint is stored."""

from dataclasses import asdict

from fleet.hypervisor.contract import Abilities
from fleet.ledger.nodes import abilities, node_registry
from fleet.model.domain import MigrationEndpoint
from tests.support.services.placement_setup import context, node


def test_newer_fields_come_back_but_stay_out_of_what_an_earlier_release_reads(db):
    node(db, context(db), "n1")
    endpoint = MigrationEndpoint(
        uri="qemu+tls://n1/system", shared_cpus="0-7", unshared_cells=(1,), network_access={"vms": "<source/>"}
    )

    node_registry.report_worker(db, "n1", asdict(Abilities(version="1", landing=endpoint)))

    assert [found.endpoint for found in abilities.listing(db)] == [endpoint]
    assert node_registry.get(db, "n1").worker["landing"].keys() == {"uri", "guests", "images", "networks"}
