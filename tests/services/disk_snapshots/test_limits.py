"""The equal share of the store, and snapshots that turn out too large."""

import shutil
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.request import InstanceRequest
from fleet.services.disk_snapshots import catalogue
from fleet.services.monitoring.metrics import Gauges
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.api.views import scraped
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, start_scheduled, store_of, taken
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
SNAPSHOT_BYTES = 2**18 + 30  # of a simulated disk, and its sums


@dataclass
class Store:
    holds: float  # snapshots


@pytest.fixture
def store(site: Outage, monkeypatch: pytest.MonkeyPatch) -> Store:
    """Give the store a small file system."""
    small = Store(holds=10)
    disk_usage = shutil.disk_usage

    def usage(path):
        if Path(path) != store_of(site).folder:
            return disk_usage(path)
        return SimpleNamespace(free=int((small.holds - len(store_of(site).uuids())) * SNAPSHOT_BYTES))

    monkeypatch.setattr(shutil, "disk_usage", usage)
    return small


@pytest.fixture
def copies(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """How each copy of a disk has ended."""
    ends = []
    copy_out = SimulatedHypervisor.copy_out

    @contextmanager
    def noted(*arguments, **options):
        ends.append("stopped")
        with copy_out(*arguments, **options) as copy:
            yield copy
        ends[-1] = "complete"

    monkeypatch.setattr(SimulatedHypervisor, "copy_out", noted)
    return ends


def instance_of(site: Outage, namespace: str) -> str:
    namespaces.ensure(site.db, namespace)
    request = InstanceRequest(name="web", cpus=1, memory_mb=128, disk_gb=1)
    uuid = create_instance(site.context, namespace, request, by=FLEET).uuid
    site.work()
    return uuid


def take_until_refused(site: Outage, uuid: str) -> tuple[int, Conflict]:
    before = len(listed(site))
    with pytest.raises(Conflict) as refusal:  # noqa: PT012 - how many succeed first is the result
        for _ in range(11):
            taken(site, uuid)
    return len(listed(site)) - before, refusal.value


@pytest.mark.usefixtures("store")
def test_namespace_above_its_share_leaves_the_rest_to_others(site: Outage) -> None:
    hoarder = instance_of(site, "hoarder")
    modest = instance_of(site, "modest")

    count, refusal = take_until_refused(site, hoarder)

    assert count == 8
    assert refusal.extra == {
        "state": "snapshot_share",
        "used_bytes": 8 * SNAPSHOT_BYTES,
        "needed_bytes": None,
        "limit_bytes": 8 * SNAPSHOT_BYTES,
    }
    assert "its equal share is 0.001 GiB" in refusal.detail
    count, refusal = take_until_refused(site, modest)
    assert (count, refusal.extra["state"], refusal.extra["free_bytes"]) == (2, "store_full", 0)


def test_idle_namespaces_have_one_share_together(site: Outage, store: Store) -> None:
    store.holds = 9
    for number in range(5):
        namespaces.ensure(site.db, f"idle-{number}")
    first = instance_of(site, "first")
    for _ in range(5):
        taken(site, first)

    count, refusal = take_until_refused(site, instance_of(site, "second"))

    assert (count, refusal.extra["state"]) == (3, "snapshot_share")


def test_share_can_be_turned_off(site: Outage, store: Store) -> None:
    store.holds = 5
    cluster_config.store(site.db, "SNAPSHOT_SHARE_PERCENT", "100", by=FLEET)
    site.context.configuration.forget()

    count, refusal = take_until_refused(site, instance_of(site, "hoarder"))

    assert (count, refusal.extra["state"]) == (5, "store_full")


def test_schedule_repeats_a_copy_that_did_not_fit_only_when_it_might(
    site: Outage, store: Store, copies: list[str]
) -> None:
    def attempt() -> None:
        start_scheduled(site)
        site.work()

    store.holds = 0.5
    site.fill(1, snapshot_every_seconds=3600)
    attempt()
    attempt()
    assert copies == ["stopped"]
    errors = [row["error"] for row in rows(site.db, "SELECT error FROM operations WHERE kind = 'snapshot'")]
    assert ["at least 1 MiB are needed" in error for error in errors] == [True, True]

    execute(site.db, "UPDATE snapshot_schedules SET needed_at = needed_at - 86400000000")
    attempt()
    attempt()
    assert copies == ["stopped", "stopped"]

    store.holds = 10
    attempt()
    assert (copies[2:], len(listed(site))) == (["complete"], 1)


def test_user_may_try_a_disk_that_has_shrunk_and_so_frees_its_schedule(site: Outage, store: Store) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=3600)
    store.holds = 0.5
    assert site.carry_out(take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id) == "failed"
    execute(site.db, "UPDATE snapshot_schedules SET needed_bytes = needed_bytes * 100")
    store.holds = 10

    taken(site, uuid)
    start_scheduled(site)
    site.work()

    assert [one.scheduled for one in listed(site)] == [True, False]


@pytest.mark.usefixtures("store")
def test_metrics_show_the_space_that_a_control_host_saw_lately(site: Outage) -> None:
    def shown() -> dict[str, float]:
        metrics = [one for one in scraped(Gauges(site.db)) if one.name.startswith("scheduler_snapshot_store_")]
        return {one.name.split("_")[3]: sample.value / SNAPSHOT_BYTES for one in metrics for sample in one.samples}

    taken(site, *site.fill(1))
    catalogue.tidy(site.context)
    assert shown() == {"free": 9, "size": 10}

    execute(site.db, "UPDATE snapshot_hosts SET seen_at = 0")
    assert shown() == {}
