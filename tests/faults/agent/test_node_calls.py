"""A worker without a database: what its token cannot do, and how it gets through failures of the API."""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import anyio.to_thread
import httpx
import pytest

from fleet.agent.base.api_client import NodeApiClient
from fleet.agent.engine.attempt import Heartbeat, OperationAttempt
from fleet.agent.engine.dispatch import carry_out
from fleet.agent.node.domain_reports import Comparison
from fleet.agent.node.reporter import REPORT_SECONDS
from fleet.api.app import create_app
from fleet.api.lane_threads import THREADS
from fleet.backoff import phase
from fleet.config import load_settings
from fleet.ledger.records import events, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import MigrationEndpoint, StopCause
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import ApiUnavailable, DatabaseUnavailable, Forbidden, InvalidRequest, OperationLeaseLost
from fleet.model.instances.sizes import GuestSizes, Size
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.nodes.abilities import Abilities
from fleet.model.operations.operation import LeasedOperation, WorkResult
from fleet.model.power.rescue import Rescue
from fleet.release import RELEASE
from fleet.services.access.authentication import Authenticator, Caller
from fleet.services.access.failed_logins import TOKENS_MAX, FailedLogins
from fleet.services.base.calls import CALLS, NodeCallLane
from fleet.services.inventory import node_tokens
from fleet.services.operations.changes import resize
from fleet.services.operations.creation import create, fork
from fleet.services.operations.deletion import clean, delete
from fleet.services.operations.engine.begin import lease_and_begin
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.moves import migrate
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.node import guests
from fleet.services.operations.power import power, sleep
from fleet.services.recovery import lost_node
from tests.servers import HOST
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.api_load import Client, StartApi, wait_for
from tests.support.rigs.attempts import AsNode
from tests.support.rigs.operation_steps import running
from tests.support.rigs.rig import Rig


@pytest.fixture
def rig(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[Rig]:
    with closing(Rig(tmp_path, mariadb_ledger_url, redis_url)) as made:
        yield made


def take(node: AsNode, uuid: str) -> LeasedOperation:
    return operations.lease(node.scope.db, uuid, "test", 600, node=node.scope.node)


def moving(rig: Rig) -> tuple[str, str, AsNode, AsNode]:
    """Return an instance, its new migration, the source and the destination."""
    instance = rig.instance(running(rig))
    source, destination = ("n1", "n2") if instance.node == "n1" else ("n2", "n1")
    operation = migrate_instance(rig.context, instance, destination, by=FLEET).operation_id
    return instance.uuid, operation, rig.as_node(source), rig.as_node(destination)


def test_lease_serves_only_its_node_and_its_kind(rig: Rig) -> None:
    created, own, other = rig.create(placement={"node": "n1"}), rig.as_node("n1"), rig.as_node("n2")
    lease_as_other = partial(other.call, lease_and_begin, created.operation_id, owner="test", seconds=60, room=None)
    assert lease_as_other(node="n2") is None
    for node in ("n1", ""):
        with pytest.raises(Forbidden):
            lease_as_other(node=node)
    with pytest.raises(OperationLeaseLost):
        own.call(create.begin, Lease(created.operation_id, 0))
    leased = take(own, created.operation_id)
    for call in (call for call in CALLS.values() if "lease" in call.signature.parameters):
        for node, number in ((other, leased.number), (own, leased.number + 1)):
            with pytest.raises(OperationLeaseLost):
                call.run(node.scope, Lease(leased.uuid, number))
    with pytest.raises(Forbidden):
        own.call(delete.done, replace(leased, kind=OperationKind.DELETE), {})
    forged = replace(leased, instance_uuid=running(rig, "n2"))
    assert own.call(create.begin, forged).definition.spec.uuid == created.uuid
    assert not own.call(create.decline, leased, "pinned instances stay")


def test_reports_reach_only_own_guests(rig: Rig) -> None:
    before, own, other = rig.instance(running(rig, "n1", sleep_after_idle_seconds=60)), *map(rig.as_node, ("n1", "n2"))
    uuid, as_of, small, huge = before.uuid, before.updated_at_us, Size(1, 1, 1), Size(1, 2**30, 1)
    for report in (
        lambda node_id: other.call(guests.report_facts, node_id, uuid, GuestInfo(machine="pc")),
        lambda node_id: other.call(guests.report_user_data, node_id, uuid, "#!/bin/sh"),
        lambda node_id: other.call(guests.report_state, node_id, uuid, as_of, running=False, cause=StopCause.HOST),
        lambda node_id: other.call(guests.report_pause, node_id, uuid, as_of, "user"),
        lambda node_id: other.call(guests.report_rescue, node_id, uuid, as_of, Rescue(image="debian", disk_gb=1)),
        lambda node_id: other.call(guests.may_resume, node_id, uuid, as_of),
        lambda node_id: other.call(guests.report_panic, node_id, uuid, as_of, has_rebooted=False),
        lambda node_id: other.call(sleep.report_idle, node_id, uuid, as_of),
        lambda node_id: other.call(sleep.awake, [node_id]),
        lambda node_id: other.call(resize.version_to_follow, node_id, uuid, "", has_grown=True),
        lambda node_id: other.call(resize.follow, node_id, uuid, "", as_of, GuestSizes(small, small)),
    ):
        assert not report(other.scope.node_id)
        with pytest.raises(Forbidden):
            report(before.node_id)
    with pytest.raises(Forbidden):
        other.call(guests.listing, "n1")
    with pytest.raises(Forbidden):
        guests.report_worker(other.scope, "n1", Abilities(version="1"))
    with pytest.raises(InvalidRequest, match="NODE_MIGRATION_URI"):
        guests.report_worker(own.scope, "n1", Abilities(version="1", landing=MigrationEndpoint(uri="qemu+ext:///a")))
    with pytest.raises(InvalidRequest, match="larger than the whole node"):
        own.call(resize.follow, before.node_id, uuid, "", as_of, GuestSizes(small, huge))
    with pytest.raises(InvalidRequest, match="no larger than its pool"):
        own.call(guests.report_rescue, before.node_id, uuid, as_of, Rescue(image="debian", disk_gb=2**30))
    assert rig.instance(uuid) == before


def test_migration_needs_both_nodes(rig: Rig) -> None:
    uuid, operation, source, destination = moving(rig)
    skips = [(migrate.arrived, None), (migrate.console,), (migrate.missing,), (resize.failed, "")]
    for node, forbidden, (allowed, *result) in (
        (
            destination,
            [
                *skips,
                (migrate.release_hold,),
                (migrate.sent,),
                (migrate.source_restarted, ""),
                (sleep.restored, None),
            ],
            [migrate.prepared, []],
        ),
        (source, [*skips, (migrate.prepared, [])], [migrate.sent]),
        (destination, [(migrate.abort, ""), (migrate.prepared, [])], [migrate.arrived, None]),
    ):
        leased = take(node, operation)
        for call, *arguments in forbidden:
            with pytest.raises(Forbidden):
                node.call(call, leased, *arguments)
        node.call(allowed, leased, *result)
    assert (rig.instance(uuid).node, rig.differences()) == (destination.scope.node, [])


def test_operation_left_behind_gives_no_rights(rig: Rig) -> None:
    created, other = rig.create(placement={"node": "n1"}), rig.as_node("n2")
    execute(rig.db, "UPDATE operations SET node_id = :node", node=other.scope.node_id)
    leased = take(other, created.operation_id)
    for kind, call, arguments in (
        ("create", create.begin, {}),
        ("create", create.decline, {"reason": ""}),
        ("create", create.failed, {"error": "", "is_absent": True}),
        ("fork", fork.undone, {"error": ""}),
        ("stop", power.done, {"guest": None}),
        ("delete", delete.done, {"kept_disks": {}}),
    ):
        execute(rig.db, "UPDATE operations SET kind = :kind", kind=kind)
        with pytest.raises(Forbidden):
            other.call(call, leased, **arguments)


def test_only_events_of_the_node_have_its_paths(rig: Rig) -> None:
    node = rig.as_node("n1")
    for kind, call, kept in (("clean", clean.done, "/srv/clean"), ("delete", delete.done, {"/srv/delete": ""})):
        created = rig.create(kind, placement={"node": "n1"})
        execute(rig.db, "UPDATE operations SET kind = :kind", kind=kind)
        node.call(call, take(node, created.operation_id), kept)
        assert "/srv" not in str(events.listing(rig.db, "instance", created.uuid))
        assert f"/srv/{kind}" in str(events.listing(rig.db, "node", "n1"))


class LosesReplies(AsNode):
    def call(self, call, /, *args, **kwargs):
        first = super().call(call, *args, **kwargs)
        return first if call is lease_and_begin else super().call(call, *args, **kwargs)


def test_repeated_calls_take_effect_once(rig: Rig) -> None:
    (uuid, migration, _, destination), created = moving(rig), rig.create()
    for operation in (created.operation_id, migration, migration, migration):
        control = LosesReplies(rig.as_node(rig.operation(operation).node).scope)
        assert rig.carry_out(operation, control=control) is WorkResult.LEASE_LOST
    assert {rig.operation(one).state for one in (created.operation_id, migration)} == {OperationState.DONE}
    assert (rig.homes(uuid), rig.homes(created.uuid)) == ([destination.scope.node], [created.node])
    assert rig.differences() == []


def test_repeated_failure_counts_once_for_each_attempt(rig: Rig) -> None:
    created, control = rig.create(placement={"node": "n1"}), LosesReplies(rig.as_node("n1").scope)
    rig.set_faults("n1", {"failures": {"create": {"probability": 1}}})
    for attempt in (1, 2):
        execute(rig.db, "UPDATE operations SET next_attempt_at = 0")
        rig.carry_out(created.operation_id, control=control)
        assert rows(rig.db, "SELECT MAX(consecutive_failures) AS failures FROM nodes") == [{"failures": attempt}]


def test_repeated_comparison_does_not_release_a_charge_early(rig: Rig) -> None:
    uuid, control = running(rig, "n1"), LosesReplies(rig.as_node("n1").scope)
    rig.driver("n1").delete(uuid)
    for state in (InstanceState.RUNNING, InstanceState.ERROR):
        assert Comparison(control, rig.drivers, list).compare([control.scope.node_id])
        assert rig.instance(uuid).state is state


def test_worker_does_not_overtake_its_own_attempt(rig: Rig) -> None:
    operation = rig.create().operation_id

    def outage(point: str) -> None:
        if point == "worker_before_hypervisor_create":
            execute(rig.db, "UPDATE operations SET lease_expires_at = 0")
            assert carry_out(worker, operation) is WorkResult.NOT_TAKEN

    with rig.workshop() as worker:
        assert carry_out(replace(worker, fault=outage), operation) is WorkResult.DONE


def test_copy_and_heartbeat_outlive_errors() -> None:
    control = Mock(**{"call.side_effect": [DatabaseUnavailable("down"), RuntimeError]})
    leased, heartbeat = Mock(uuid="a", attempts=1, attempts_max=1), Heartbeat(control)
    assert not OperationAttempt(Mock(control=control), leased).is_interrupted()
    with heartbeat.holding(leased):
        heartbeat.renew("a")
    assert control.call.call_count == 2


def node_settings(rig: Rig, admin: Client, *ports: int) -> dict[str, str]:
    """Give n1 a new token."""
    (rig.folder / "token").write_text(admin.call("POST", "/nodes/n1/token").body["token"] + "\n")
    urls = ", ".join(f"http://{HOST}:{port}" for port in ports)
    return {"FLEET_NODE_NAME": "n1", "FLEET_API_URL": urls, "FLEET_NODE_TOKEN_FILE": str(rig.folder / "token")}


@pytest.mark.system
def test_route_checks_token_and_arguments(rig: Rig, start_api: StartApi) -> None:
    api = start_api()
    admin, path = api.client(), f"/nodes/n1/calls/guests.list@{RELEASE}"
    settings = load_settings(rig.folder / "config", node_settings(rig, admin, api.port))
    with closing(Client(api.port, (rig.folder / "token").read_text().strip())) as node:
        assert node.call("POST", path, {"node": "n1"}).status == 200
        assert [node.call("POST", path, body).status for body in (None, [], {}, {"node": 1})] == [400] * 4
        assert node.call("POST", path.replace("n1", "n2"), {"node": "n2"}).status == 403
        assert node.call("POST", path.replace("list", "lists"), {}).status == 404
    assert admin.call("POST", path, {"node": "n1"}).status == 401
    with closing(NodeApiClient(settings)) as control:
        assert rig.carry_out(rig.create(placement={"node": "n1"}).operation_id, control=control) is WorkResult.DONE
        admin.call("DELETE", "/nodes/n1/token")
        with pytest.raises(ApiUnavailable, match="NODE_TOKEN_FILE is not valid"):
            control.call(guests.listing, "n1")
        node_settings(rig, admin)
        assert len(control.call(guests.listing, "n1")) == 1


@pytest.mark.system
def test_running_worker_hears_that_its_node_is_registered_again(rig: Rig, start_api: StartApi) -> None:
    uuid, api = running(rig, "n1"), start_api()
    admin = api.client()
    settings = node_settings(rig, admin, api.port)
    del rig.environment["FLEET_DATABASE_URL"]
    started_at = time.monotonic()
    rig.start("worker", more=settings)
    rig.wait_for_state(rig.create("second", placement={"node": "n1"}).uuid, InstanceState.RUNNING)
    lost_node.give_up(rig.context, "n1", Caller(namespace="system"))

    assert admin.call("POST", "/nodes", {"name": "n1", "backend": "simulated"}).status == 201
    node_settings(rig, admin)

    rig.wait_for_state(uuid, InstanceState.RUNNING)
    assert time.monotonic() - started_at < REPORT_SECONDS * phase("worker n1"), "only the periodic report found it"


def test_heartbeat_passes_busy_threads_and_rate_limit(rig: Rig) -> None:
    token = node_tokens.create(rig.db, Caller(namespace="system", key="k"), "n1", None, secret="s" * 32)[1]
    leased = take(rig.as_node("n1"), rig.create(placement={"node": "n1"}).operation_id)
    failures = FailedLogins(None, lambda _counter: None, time.time)
    app = create_app(rig.context, Authenticator(rig.db, "s" * 32, time.time, failures))

    async def renew(token: str) -> int:
        common = anyio.to_thread.current_default_thread_limiter()
        while common.available_tokens:
            common.acquire_on_behalf_of_nowait(object())
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://api") as client:
            body = {"lease": {"uuid": leased.uuid, "number": leased.number}, "seconds": 60}
            headers = {"Authorization": f"Bearer {token}"}
            path = f"/nodes/n1/calls/operation.renew@{RELEASE}"
            return (await client.post(path, json=body, headers=headers)).status_code

    for _ in range(TOKENS_MAX):
        failures.token_failed("127.0.0.1")
    finish = threading.Event()
    for _ in range(THREADS[NodeCallLane.NORMAL]):
        app.state.lane_threads._pools[NodeCallLane.NORMAL].submit(finish.wait)
    try:
        assert [anyio.run(renew, sent) for sent in (token + "x", token)] == [429, 200]
    finally:
        finish.set()


@pytest.mark.soak
def test_create_outlives_frozen_and_restarted_apis(rig: Rig, start_api: StartApi) -> None:
    apis, point = [start_api(), start_api()], "worker_before_settle_commit"
    settings = node_settings(rig, apis[0].client(), *(api.port for api in apis))
    database = {"FLEET_DATABASE_URL": rig.environment.pop("FLEET_DATABASE_URL")}
    rig.start("worker", "--lease-seconds", "60", faults=f"{point}:pause", more=settings)
    for api in apis:
        api.process.send_signal(signal.SIGSTOP)
        (rig.markers / f"{point}.go").touch()
        rig.wait_for_state(rig.create(placement={"node": "n1"}).uuid, InstanceState.RUNNING)
        api.process.send_signal(signal.SIGCONT)
    for marker in rig.markers.iterdir():
        marker.unlink()
    created = rig.create(placement={"node": "n1"})
    wait_for(rig, (rig.markers / point).exists, what="the domain exists")
    for api in apis:
        api.process.kill()
        api.process.wait()
    (rig.markers / f"{point}.go").touch()
    rig.start("api", more=database)
    rig.wait_for_state(created.uuid, InstanceState.RUNNING)
    assert (rig.operation(created.operation_id).attempts, rig.differences()) == (1, [])
