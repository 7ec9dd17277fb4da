"""`POST /instances/{uuid}/fork`."""

from contextlib import closing
from unittest.mock import Mock

from fleet.ledger.db.database import Database
from fleet.services.operations.creation.fork import FORCED
from tests.support.api.served import As, Names, Served, assert_problem
from tests.support.services.reschedule_setup import runs


def test_fork_is_idempotent_and_only_the_admin_forces_it(served: Served, admin: As, owner: As, new_name: Names) -> None:
    node = new_name("fork")
    served.node(node)
    source = owner.post("/instances", {"name": "web", "cpus": 1, "memory_mb": 64, "placement": {"node": node}}).json()[
        "uuid"
    ]
    path = f"/instances/{source}/fork"
    with closing(Database(served.database_url)) as db:
        runs(Mock(database=db), source)

    first = owner.post(path, {"name": "copy"}, Idempotency_Key="one")
    assert (first.status_code, first.json()["node"]) == (201, node)
    assert_problem(owner.post(path, {"name": "a b"}), 400, "invalid_request")

    admin.post(f"/nodes/{node}/cordon")
    assert_problem(owner.post(path), 503, "pin_ineligible")
    assert_problem(owner.post(path, {"force": True}), 403, "forbidden")
    forced = admin.post(path, {"force": True}).json()["uuid"]
    [event] = [one for one in admin.get(f"/instances/{forced}/events").json()["items"] if one["message"] == FORCED]
    assert event["payload"]["by"].startswith("system/")
    assert owner.get(f"/instances/{forced}").json()["name"] == "web-fork"

    owner.delete(f"/instances/{source}")
    assert owner.post(path, {"name": "copy"}, Idempotency_Key="one").json() == first.json()
    assert_problem(owner.post(path), 409, "conflict")
