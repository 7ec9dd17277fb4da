"""System disks, clocks and updates of nodes, and of control hosts that are no nodes."""

import time

from fleet.ledger.backup import history
from fleet.ledger.checks import host_health
from fleet.measure.facts import FilesystemFacts
from fleet.measure.host_health import HostMeter
from fleet.services.conditions import of_hosts
from fleet.services.inventory.nodes import SampleBody
from fleet.services.runtime import host_report
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute
from tests.support.services.probed import probed, severities
from tests.support.services.sampled_nodes import put_into_maintenance, sample


def meter(percent_free=None, updates=0):
    """Each path is a file system of its own."""
    return HostMeter(
        paths=["/"],
        filesystem=lambda path: FilesystemFacts(path, 100, (percent_free or {}).get(path, 50)),
        count_updates=lambda: updates,
    )


def test_healthy_node_and_one_of_an_earlier_release_are_not_even_read(db):
    sample(db, "new", **meter().read())
    sample(db, "old")

    assert host_health.notable(db) == []


def test_all_metrics_are_scalars_that_an_api_accepts_without_knowing_them():
    for updates in (None, 3):
        SampleBody(metrics=meter({"/": 1}, updates).read())


def test_system_disk_of_a_node_begins_and_ends_at_different_levels(db):
    seen = []
    for percent in (15, 14, 19, 1, 20):
        sample(db, "a", **meter({"/": percent}).read())
        seen.append(severities(db, of_hosts.probe(db)).get("system_disk_filling:a"))

    assert seen == [None, "warning", "warning", "critical", None]


def test_control_host_reports_the_disk_of_its_backups_until_it_is_long_gone(db):
    history.record_success(db, "other", "/srv/backups/fleet-1.tar")
    host_report.report(db, "control-1", meter({"/srv/backups": 10}))

    (condition,) = probed(db, of_hosts.probe(db)).values()
    assert condition.sentence == "The file system of /srv/backups on control-1 is filling up: less than 20% is free."

    execute(db, "UPDATE summaries SET updated_at = updated_at - 3601000000")
    assert probed(db, of_hosts.probe(db)) == {}


def test_host_that_is_node_and_control_host_is_one_condition_with_its_fullest_disk(db):
    sample(db, "a", **meter({"/": 1}).read())
    host_report.report(db, "a", meter({"/": 10}))

    assert severities(db, of_hosts.probe(db)) == {"system_disk_filling:a": "critical"}


def test_clocks_that_are_ahead_or_behind_are_one_condition(db):
    def skew(name, seconds):
        with time_travel.still(db) as now_us:  # a slow write would change the skew
            sample(db, name, host_clock_seconds=now_us / time_travel.SECOND_US + seconds)
        return probed(db, of_hosts.probe(db)).get("clock_skew")

    assert skew("a", 9) is None
    put_into_maintenance(db, "a")
    assert skew("a", -600).is_planned
    assert skew("a", 9) is not None
    host_health.report(db, "control-1", {"host_clock_seconds": round(time.time()) + 600})
    condition = skew("b", -600)
    assert condition.sentence.startswith("The time on a, b, control-1 differs")
    assert not condition.is_planned


def test_last_sample_of_a_missing_node_counts_except_for_its_clock(db):
    sample(db, "a", **meter({"/": 10}, updates=1).read() | {"host_clock_seconds": 0})
    execute(db, "UPDATE nodes SET state = 'missing'")

    assert probed(db, of_hosts.probe(db)).keys() == {"system_disk_filling:a", "security_updates"}


def test_updates_are_one_condition_that_outlasts_a_restart_and_a_new_count(db):
    sample(db, "a", **meter(updates=None).read())
    assert probed(db, of_hosts.probe(db)) == {}

    sentences = set()
    for updates in (2, None, 7):
        sample(db, "a", **meter(updates=updates).read())
        sentences.add(probed(db, of_hosts.probe(db))["security_updates"].sentence)
    assert sentences == {"Security updates wait on a."}

    host_report.report(db, "control-1", meter(updates=1))
    assert probed(db, of_hosts.probe(db))["security_updates"].sentence == "Security updates wait on a, control-1."
    host_report.report(db, "control-1", meter())
    sample(db, "a", **meter().read())
    assert probed(db, of_hosts.probe(db)) == {}
