"""Data disks that differ between a domain and the ledger."""

from dataclasses import replace

import pytest

from fleet.agent.node.domain_reports import Comparison
from fleet.model.disks import Disk
from fleet.services.audit import domain_audit, ledger_rebuild
from tests.support.rigs import sites
from tests.support.rigs.domains import compare, put
from tests.support.rigs.pool_files import PoolFiles
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
DATA = Disk("data", 2, "fast")
LOGS = Disk("logs", 3, "bulk")


def problems(site: Outage) -> list[str]:
    return [problem for found in domain_audit.audit(site.context).differences for problem in found.disk_problems]


def rebuild(site: Outage) -> list[str]:
    return [
        row["result"]
        for row in ledger_rebuild.rebuild(site.context, domain_audit.audit(site.context), "test", dry_run=False)
    ]


def test_worker_charges_what_it_finds_and_only_an_operator_drops_a_disk(site: Outage) -> None:
    files = PoolFiles(site)
    uuid = files.create(DATA, LOGS)
    files.list_disks(replace(DATA, size_gb=1), Disk("old", 5))
    assert problems(site) == [
        "its disk data has 2 GiB in pool fast, and the ledger says 1 GiB in pool fast",
        "its domain lacks the disk old",
        "the ledger lacks its disk logs (3 GiB in pool bulk)",
    ]
    compare(site, "n1", "n1", "n1")
    assert problems(site) == ["its domain lacks the disk old"]
    assert rebuild(site) == ["restored"]
    assert (site.instance(uuid).data_disks, site.differences()) == ((DATA, LOGS), [])


def test_only_a_file_that_is_known_to_be_missing_is_reported(site: Outage) -> None:
    files = PoolFiles(site)
    uuid = files.create(DATA, LOGS)
    files.list_disks(DATA, LOGS, Disk("new", 1), unconfirmed=["new"])
    site.driver("n1").disk_sizes = lambda: {uuid: {"logs": 0}}  # `fast` is offline
    assert problems(site) == ["the file of its disk logs is missing in pool bulk"]
    assert rebuild(site) == ["skipped"]


def test_rebuild_takes_disks_from_the_domain_and_options_from_its_record(site: Outage) -> None:
    PoolFiles(site).create(DATA, Disk("more", 4))
    (domain,) = site.driver("n1").domains()
    record = {"data_disks": [{"name": "data", "size_gb": 1, "snapshot": False}, {"name": "gone", "size_gb": 1}]}
    unknown = put(site, "n2", replace(domain, uuid=site.context.new_uuid(), request=record))
    assert rebuild(site) == ["restored"]
    assert site.instance(unknown.uuid).disks == (Disk("root", 1), replace(DATA, snapshot=False), Disk("more", 4))
    assert site.differences() == []


def test_node_cannot_charge_more_than_its_pool_holds(site: Outage) -> None:
    uuid = PoolFiles(site).create(DATA)
    site.driver("n1").grow_disk(uuid, "data", 100_000)
    Comparison(site.as_node("n1"), site.drivers, list).compare([site.instance(uuid).node_id])
    assert site.instance(uuid).data_disks == (DATA,)
