"""Nodes work with only a token and a limited Redis account, and their false reports do not break the fleet."""

from contextlib import closing

import pytest

from fleet.ledger.records import events, operations
from fleet.ledger.records.operations import ERROR_CHARACTERS_MAX
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import InvalidRequest
from fleet.model.instances.sizes import GuestSizes, Size
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.abilities import Abilities
from fleet.model.nodes.figures import FIGURE_MAX
from fleet.model.nodes.sample import SampleIn
from fleet.model.request import CPUS_MAX
from fleet.queue.acl import node_rules
from fleet.services.audit import domain_audit
from fleet.services.inventory import sample_calls
from fleet.services.operations.changes import resize
from fleet.services.operations.creation import create
from fleet.services.operations.moves.migration_requests import Migrating, migrate_instance
from fleet.services.operations.node import guests
from tests.servers import HOST
from tests.support.rigs.api_load import wait_for
from tests.support.rigs.domains import put, reported, running
from tests.support.rigs.rig import METRICS, WAIT_SECONDS_MAX, Rig


@pytest.fixture
def rig(tmp_path, mariadb_ledger_url, own_redis):
    with closing(Rig(tmp_path, mariadb_ledger_url, own_redis.url())) as made:
        yield made


def test_false_reports_leave_guest_movable(rig):
    uuid, node = running(rig).uuid, rig.as_node("n1")
    node_id = node.scope.node_id
    huge = METRICS | dict.fromkeys(("cpu_schedulable", "memory_max", "disk_total_gb", "cpu_load_1"), FIGURE_MAX)
    node.call(sample_calls.publish, {node_id: sample_calls.SampleReport(SampleIn("n1", huge), {})}, follows_pace=False)
    node.call(guests.report_facts, node_id, uuid, GuestInfo(machine="q" * 2000))
    for size in (Size(0, 512, 1), Size(CPUS_MAX + 1, 512, 1)):
        with pytest.raises(InvalidRequest):
            node.call(resize.follow, node_id, uuid, "", rig.instance(uuid).updated_at_us, GuestSizes(size, size))
    for fields in (
        {"machines": ("q" * guests.ABILITIES_CHARACTERS_MAX,)},
        {"landing": MigrationEndpoint(uri="qemu+tls://n1/system?pkipath=/a;b=1")},
    ):
        with pytest.raises(InvalidRequest):
            guests.report_worker(node.scope, "n1", Abilities(version="1", **fields))

    assert isinstance(migrate_instance(rig.context, rig.instance(uuid), "n2", by=FLEET), Migrating)
    assert rig.differences() == []


def test_only_real_addresses_of_a_guest_are_stored(rig):
    uuid = running(rig).uuid
    node = rig.as_node("n1")
    addresses = ("2001:db8::1%$(id)", "10.0.0.5", "-oProxyCommand=id", "2001:db8::2")
    ports = {"22": "$(id):22", "80": "127.0.0.1:40001", "81": "127.0.0.1:65536", "`id`": "127.0.0.1:1"}

    node.call(guests.report_facts, node.scope.node_id, uuid, GuestInfo(addresses=addresses, ports=ports))

    stored = rig.instance(uuid).guest
    assert stored["addresses"] == ["10.0.0.5", "2001:db8::2"]
    assert stored["ports"] == {"80": "127.0.0.1:40001"}


def test_long_preflight_report_is_cut_and_the_create_still_moves(rig):
    created = rig.create()
    node = rig.as_node(created.node)
    leased = operations.lease(rig.db, created.operation_id, "test", 600)
    preflight = {"error": "e" * 100_000, "gpus": ["GPU"] * 10_000, "n" * 100_000: 1, "free_gb": 3}

    assert node.call(create.decline, leased, "node_unreadable", preflight)

    payloads = [event.payload for event in events.listing(rig.db, "instance", created.uuid, limit=50)]
    [stored] = [payload["preflight"] for payload in payloads if "preflight" in payload]
    assert stored == {"error": "e" * ERROR_CHARACTERS_MAX, "free_gb": 3}


@pytest.mark.system
def test_simulated_worker_works_with_only_the_database(rig):
    created = rig.create(placement={"node": "n1"})

    assert rig.start("worker", "--once", more={"FLEET_NODE_NAME": "n1"}).wait(WAIT_SECONDS_MAX) == 0, rig.logs()

    assert rig.instance(created.uuid).state is InstanceState.RUNNING


@pytest.mark.system
def test_migration_works_with_node_token_and_redis_acl_only(rig, start_api):
    guest, api = put(rig, "n2", running(rig)), start_api()
    admin = api.client()
    del rig.environment["FLEET_DATABASE_URL"]
    for name, node_id in zip(("n1", "n2"), rig.node_ids, strict=True):
        rig.client.execute_command("ACL", "SETUSER", name, "on", ">hush", *node_rules(node_id).split())
        (rig.folder / name).write_text(admin.call("POST", f"/nodes/{name}/token").body["token"])
        settings = {
            "FLEET_NODE_NAME": name,
            "FLEET_API_URL": f"http://{HOST}:{api.port}",
            "FLEET_NODE_TOKEN_FILE": str(rig.folder / name),
            "FLEET_REDIS_URL": rig.redis_url.replace("//", f"//{name}:hush@"),
        }
        rig.start("worker", more=settings)
    wait_for(rig, lambda: reported(rig) == [0, 1], what="n2 reports the second copy")
    wait_for(rig, lambda: len(rig.client.pubsub_channels()) == 2, what="both workers take questions")
    assert [one.uuid for one in domain_audit.audit(rig.context).differences] == [guest.uuid]

    def has_moved():
        rig.sweep()
        return rig.instance(guest.uuid).node == "n2"

    rig.driver("n2").delete(guest.uuid)
    rig.publish()
    assert isinstance(migrate_instance(rig.context, rig.instance(guest.uuid), "n2", by=FLEET), Migrating)
    wait_for(rig, has_moved, what="the guest has migrated")

    assert (rig.instance(guest.uuid).state, rig.differences()) == (InstanceState.RUNNING, [])
    assert [entry for entry in rig.client.acl_log() if not entry["object"].startswith("client")] == []
    assert not any(secret in rig.logs() for secret in ("hush", "fleet-node."))
