"""Storage pools from a node's report to the operations of its guests."""

from dataclasses import replace
from functools import partial

import pytest

from fleet.ledger.checks import halted_guests
from fleet.ledger.records import events
from fleet.measure import ThisMachine
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.sample import SampleIn
from fleet.model.operations.operation import WorkResult
from fleet.model.storage.pool_setting import PoolLocation
from fleet.services.inventory import nodes, sample_calls
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from fleet.storage.directory.folders import PoolMarker
from tests.support.rigs import sites
from tests.support.rigs.rig import METRICS
from tests.support.rigs.sites import Outage

site = sites.site
POOLS = {"bulk": {"total_gb": 100, "foreign_gb": 0}}
DISKS = [{"name": "data", "size_gb": 10, "pool": "bulk"}]


def offline(pool: str) -> None:
    raise StorageOffline(f"pool {pool} at /srv/disks at rest does not answer")


def test_only_guests_with_a_disk_in_the_pool_wait(site: Outage) -> None:
    site.publish("n1", storage_pools=POOLS)
    guest = site.create("db", data_disks=DISKS)
    site.carry_out(guest.operation_id)

    plain = site.create("web", placement={"node": "n1"})
    assert site.carry_out(plain.operation_id, require_pool=offline) is WorkResult.DONE
    stop = change_power(site.context, guest.uuid, None, OperationKind.STOP, force=True, by=FLEET)
    assert site.carry_out(stop.operation_id, require_pool=offline) is WorkResult.DONE
    delete = delete_instance(site.context, guest.uuid, None, by=FLEET).operation_id
    assert site.carry_out(delete, require_pool=offline) is WorkResult.WAITS
    assert site.operation(delete).error == "waits for its node's storage: pool bulk is offline"
    assert "/srv" not in str(events.listing(site.db, "instance", guest.uuid))


def test_delete_stops_the_guest_before_it_waits(site: Outage) -> None:
    site.publish("n1", storage_pools=POOLS)
    guest = site.create("db", data_disks=DISKS)
    site.carry_out(guest.operation_id)
    delete = delete_instance(site.context, guest.uuid, None, by=FLEET).operation_id

    assert site.carry_out(delete, require_pool=offline) is WorkResult.WAITS
    assert site.states("n1") == {"db": DomainState.SHUT_OFF}


@pytest.mark.parametrize(
    ("free_gb", "means", "reason"),
    [(10, {}, None), (9, {}, "below_disk_reservation"), (10, {"require_pool": offline}, "storage_offline")],
)
def test_create_leaves_a_node_whose_pool_has_become_unfit(site: Outage, tmp_path, free_gb, means, reason) -> None:
    site.publish(storage_pools=POOLS)
    PoolMarker("bulk", fixed_size_gb=free_gb).write(tmp_path)
    with site.workshop("settings") as worker:
        settings = replace(
            worker.settings,
            node_storage_pools={"bulk": PoolLocation(str(tmp_path))},
            node_disk_reservation_gb=0,
            node_ram_reservation_gb=0,
        )
    guest = site.create(data_disks=DISKS)

    result = site.carry_out(guest.operation_id, machine=ThisMachine(), settings=settings, **means)

    assert result is (WorkResult.REDIRECTED if reason else WorkResult.DONE)
    assert reason is None or reason in str(events.listing(site.db, "instance", guest.uuid))


def test_invalid_pools_cost_a_daemon_only_its_pools(site: Outage) -> None:
    def report(pools: object) -> dict:
        sent = sample_calls.SampleReport(SampleIn("n1", METRICS), {}, pools=pools)
        site.as_node("n1").call(sample_calls.publish, {site.node_ids[0]: sent}, follows_pace=False)
        return nodes.get(site.db, "n1").metrics["storage_pools"]["bulk"]

    assert report({"bulk": POOLS["bulk"] | {"of_a_later_release": []}})["total_gb"] == 100
    site.create(data_disks=DISKS)
    bad_fields = [
        *({"total_gb": figure} for figure in (-1, 1.5, "1", True, 2**63)),
        *({"reservation_gb": figure} for figure in (None, -1, float("nan"))),
        *({"offline": cause} for cause in (True, "\x1b", "x" * 1001)),
        *({"storage": name} for name in (None, "a b")),
        *({"storage": "ceph", "identity": identity} for identity in (1, "a/b")),
        *({"client_addresses": addresses} for addresses in ("192.0.2.1", ["0.0.0.0/0"], [1])),
        {"identity": "fsid/1/id"},
        {"devices": "x"},
        {"is_full": 1},
    ]
    too_many = {f"p{number}": {} for number in range(17)}
    one_storage = {name: {"storage": "nfs"} for name in "ab"}
    for pools in ([], {"bulk": 1}, {"default": {}}, too_many, one_storage, *({"bulk": bad} for bad in bad_fields)):
        assert "the API refuses" in report(pools)["offline"]
        with pytest.raises(ValueError, match="storage_pools: "):
            nodes.SampleBody(metrics={"storage_pools": pools})


def test_full_pool_lets_only_a_forced_stop_and_a_delete_pass(site: Outage) -> None:
    site.publish("n1", storage_pools=POOLS)
    guest = site.create("db", data_disks=DISKS)
    site.carry_out(guest.operation_id)
    carry_out = partial(site.carry_out, stalled_pools=lambda: ["bulk"])

    assert carry_out(site.create("web", placement={"node": "n1"}).operation_id) is WorkResult.DONE
    stop = change_power(site.context, guest.uuid, None, OperationKind.STOP, force=True, by=FLEET).operation_id
    assert carry_out(stop) is WorkResult.DONE
    start = change_power(site.context, guest.uuid, None, OperationKind.START, by=FLEET).operation_id
    assert carry_out(start) is WorkResult.WAITS
    assert site.operation(start).error == "waits for its node's storage: pool bulk is full"
    assert carry_out(delete_instance(site.context, guest.uuid, None, by=FLEET).operation_id) is WorkResult.DONE


def test_running_guests_that_wait_for_a_pool_need_attention(site: Outage) -> None:
    def waiting(**metrics: object) -> dict:
        site.publish("n1", **metrics)
        return {guest.name: (guest.cause, guest.detail) for guest in halted_guests.listing(site.db)}

    site.publish(storage_pools=POOLS)
    guests = {"db": {"data_disks": DISKS}, "web": {}, "all-bulk": {"pool": "bulk"}, "off": {"data_disks": DISKS}}
    for name, fields in guests.items():
        created = site.create(name, placement={"node": "n1"}, **fields)
        site.carry_out(created.operation_id)
    site.carry_out(change_power(site.context, created.uuid, None, OperationKind.STOP, by=FLEET).operation_id)
    site.carry_out(site.create("elsewhere", placement={"node": "n2"}, data_disks=DISKS).operation_id)

    for cause, fields in {"pool_offline": {"offline": "it hangs"}, "pool_full": {"is_full": True}}.items():
        assert waiting(storage_pools={"bulk": fields}) == dict.fromkeys(["db", "all-bulk"], (cause, "bulk"))
    in_default = dict.fromkeys(["db", "web"], ("pool_offline", "default"))
    assert waiting(storage_pools=POOLS, storage_offline="it hangs") == in_default
    assert waiting(storage_pools=POOLS) == {}
