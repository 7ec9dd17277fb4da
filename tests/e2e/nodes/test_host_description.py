"""A node's address, processor, kernel and uptime in the API."""

from contextlib import closing

from fleet.ledger.db.database import Database
from tests.support.api.served import METRICS, As, Names, Served
from tests.support.ledger.fleet_setup import execute

HOST = {"address": "192.0.2.7", "processor": "AMD EPYC 7313", "kernel": "6.1.0-28-amd64", "uptime_seconds": 86400}


def test_host_is_unknown_until_reported_and_a_missing_node_has_no_uptime(
    served: Served, admin: As, new_name: Names
) -> None:
    name = new_name("node")
    served.node(name)
    assert admin.get(f"/nodes/{name}").json()["host"] == dict.fromkeys(HOST)

    reported = {f"host_{field}": value for field, value in HOST.items()}
    admin.put(f"/nodes/{name}/metrics", {"metrics": METRICS | reported}).raise_for_status()
    assert admin.get(f"/nodes/{name}").json()["host"] == HOST

    with closing(Database(served.database_url)) as db:
        execute(db, f"UPDATE nodes SET state = 'missing' WHERE name = '{name}'")
    assert admin.get(f"/nodes/{name}").json()["host"] == HOST | {"uptime_seconds": None}
