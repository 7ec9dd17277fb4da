"""One tenant cannot delay another on a node: a real worker with a node token, an API, MariaDB and Redis."""

import json
import time

import pytest

from fleet.ledger.records import images
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import WorkResult
from fleet.model.request import InstanceRequest
from fleet.queue.acl import node_rules
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.power.power import change_power
from tests.servers import HOST, wait_until
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig

PROMISED_SECONDS = 5
FLOOD = 80  # more than the threads that a worker gives one namespace
FOR_EVER = 3600
IMAGE = Image(
    id="7c3f0f4e-6a2b-4f0e-9d51-1f0c7d0f8b11",
    name="large",
    format=ImageFormat.QCOW2,
    arch="amd64",
    min_disk_gb=1,
    file=ImageFile("ab" * 32, 2**20),
)

pytestmark = pytest.mark.system


def accept(rig: Rig, namespace: str, **fields):
    namespaces.ensure(rig.db, namespace)
    request = {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"node": "n1"}, **fields}
    return create_instance(rig.context, namespace, InstanceRequest.model_validate(request), by=FLEET)


def running(rig: Rig, namespace: str, count: int) -> list[str]:
    created = [accept(rig, namespace) for _ in range(count)]
    for instance in created:
        assert rig.carry_out(instance.operation_id) is WorkResult.DONE
    return [instance.uuid for instance in created]


def start_worker(rig: Rig, start_api, **delays: float) -> None:
    described = json.loads(rig.described_file.read_text())
    described[0]["faults"] = {"delays": delays}
    rig.described_file.write_text(json.dumps(described))
    api = start_api()
    token_file = rig.folder / "token"
    token_file.write_text(api.client().call("POST", "/nodes/n1/token").body["token"])
    rig.client.execute_command("ACL", "SETUSER", "fair", "reset", "on", ">hush", *node_rules(rig.node_ids[0]).split())
    del rig.environment["FLEET_DATABASE_URL"]
    settings = {
        "FLEET_NODE_NAME": "n1",
        "FLEET_API_URL": f"http://{HOST}:{api.port}",
        "FLEET_NODE_TOKEN_FILE": str(token_file),
        "FLEET_REDIS_URL": rig.redis_url.replace("//", "//fair:hush@"),
    }
    rig.start("worker", "--simulated", str(rig.described_file), more=settings)


def wait_until_leased(rig: Rig, count: int) -> None:
    wait_until(
        lambda: len(rows(rig.db, "SELECT uuid FROM operations WHERE state = 'running'")) >= count,
        seconds=WAIT_SECONDS_MAX,
        what=f"{count} operations run",
    )


def seconds_until_end(rig: Rig, accepted, state: OperationState = OperationState.DONE) -> float:
    wait_until(lambda: rig.operation(accepted.operation_id).finished_at, seconds=30, what="the operation ends")
    operation = rig.operation(accepted.operation_id)
    assert operation.state is state, operation
    return (operation.finished_at - operation.created_at) / 1e6


def forced_stop(rig: Rig, uuid: str):
    return change_power(rig.context, uuid, None, OperationKind.STOP, force=True, by=FLEET)


@pytest.mark.parametrize(
    "flood",
    ["stop", "download", "create", *(pytest.param(kind, marks=pytest.mark.soak) for kind in ("reboot", "delete"))],
)
def test_flood_of_one_tenant_does_not_delay_another(rig: Rig, start_api, flood: str) -> None:
    images.add(rig.db, IMAGE, by=FLEET)
    stopped, deleted = running(rig, "quiet", 2)
    if flood in {"download", "create"}:
        for _ in range(FLOOD):
            accept(rig, "noisy", image="large" if flood == "download" else "")
    else:
        for uuid in running(rig, "noisy", FLOOD):
            if flood == "delete":
                delete_instance(rig.context, uuid, None, by=FLEET)
            else:
                change_power(rig.context, uuid, None, OperationKind(flood), by=FLEET)
    slow_call = {"stop": "shutdown", "reboot": "shutdown", "download": "fetch_image"}.get(flood, flood)
    start_worker(rig, start_api, **{slow_call: FOR_EVER})
    wait_until_leased(rig, 4 if flood in {"create", "delete"} else 16)  # only those that wait give up their slot

    assert seconds_until_end(rig, forced_stop(rig, stopped)) < PROMISED_SECONDS
    if flood != "delete":  # the node's hypervisor is slow for every delete
        assert seconds_until_end(rig, delete_instance(rig.context, deleted, None, by=FLEET)) < PROMISED_SECONDS


def test_delete_and_cancel_end_the_wait_for_a_guest_or_a_download(rig: Rig, start_api) -> None:
    images.add(rig.db, IMAGE, by=FLEET)
    guests = running(rig, "tenant", 4)
    kinds = [OperationKind.STOP, OperationKind.REBOOT] * 2
    waits = [change_power(rig.context, uuid, None, kind, by=FLEET) for uuid, kind in zip(guests, kinds, strict=True)]
    creates = [accept(rig, "tenant", image="large") for _ in range(2)]
    start_worker(rig, start_api, shutdown=FOR_EVER, fetch_image=FOR_EVER)
    wait_until_leased(rig, 6)

    for wait in (*waits[:2], creates[0]):
        assert seconds_until_end(rig, delete_instance(rig.context, wait.uuid, None, by=FLEET)) < PROMISED_SECONDS
        seconds_until_end(rig, wait, OperationState.CANCELLED)
    for wait in (*waits[2:], creates[1]):
        began = time.monotonic()
        cancel(rig.context, rig.operation(wait.operation_id), by=FLEET)
        seconds_until_end(rig, wait, OperationState.CANCELLED)
        assert time.monotonic() - began < PROMISED_SECONDS

    assert [rig.instance(uuid).state for uuid in guests[2:]] == [InstanceState.RUNNING] * 2
    assert rig.charges(creates[1].uuid) == []
    assert rig.context.failing.last() == frozenset()
    assert rig.differences() == []
