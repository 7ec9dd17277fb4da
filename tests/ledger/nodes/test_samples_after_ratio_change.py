from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup


def test_http_sample_uses_a_ratio_that_another_process_has_just_set(db):
    ctx = placement_setup.context(db, SCHEDULER_CACHE_TIMEOUT="3600")
    node_id = fleet_setup.register(db, "n1")
    ctx.configuration()
    cluster_config.store(db, "CPU_OVERCOMMIT_RATIO", "7", by=FLEET)

    with client_for(ctx) as client:
        response = client.put("/nodes/n1/metrics", json={"metrics": fleet_setup.figures(cpus=4)})

    assert response.status_code == 200, response.text
    assert fleet_setup.row(db, node_id)["limit_cpus"] == 28
