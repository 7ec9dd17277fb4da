"""A guest whose disks have no lock arrives paused (`hypervisor/libvirt/guest/arrival.py`)."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.agent.moves.departures import DepartureWatch
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.errors import WorkerSilent
from fleet.services.operations.moves import departures
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.recovery.lost_node import give_up
from tests.support.rigs.block_setup import ADMIN, BlockSite


@pytest.fixture
def site(db, tmp_path):
    """The node b has prepared the migration."""
    site = BlockSite(db, tmp_path)
    migrate_instance(site.ctx, site.instance(), "b", by=FLEET)
    site.work()
    return site


@pytest.fixture
def release_hold(monkeypatch):
    def is_held(driver, _uuid):
        return any(domain.state is DomainState.PAUSED for domain in driver.domains())

    def defined_domains(driver):
        return [replace(domain, is_defined=True) for domain in domains(driver)]

    release = Mock()
    domains = SimulatedHypervisor.domains
    monkeypatch.setattr(SimulatedHypervisor, "domains", defined_domains)
    monkeypatch.setattr(SimulatedHypervisor, "is_held", is_held)
    monkeypatch.setattr(SimulatedHypervisor, "release_hold", release)
    return release


def test_source_releases_the_guest_before_the_next_step_which_repeats_that(site, release_hold):
    site.work()
    assert (release_hold.call_count, site.instance().node) == (1, "a")
    site.work()
    assert (release_hold.call_count, site.instance().node) == (2, "b")


def test_guest_renews_its_leases_once_it_runs_on_the_destination(site, release_hold, monkeypatch):
    renewals = []
    monkeypatch.setattr(SimulatedHypervisor, "renew_leases", lambda driver, _uuid: renewals.append(driver))

    site.work()
    assert renewals == []
    site.work()
    assert renewals == [site.drivers["b"]]


@pytest.mark.parametrize("remedy", ["evacuate", "remove"])
def test_guest_of_a_silent_source_starts_only_after_the_block(site, release_hold, remedy):
    [domain] = site.drivers["a"].domains()
    site.drivers["b"].put(replace(domain, state=DomainState.PAUSED))
    if remedy == "evacuate":
        site.evacuate("a")
    else:
        site.freeze("a")
        give_up(site.ctx, "a", ADMIN)

    assert "not on Ceph's blocklist yet" in site.work()
    assert "b" not in site.runs_on()

    site.reconcile()
    site.work()
    assert "b" in site.runs_on()
    assert site.instance().node == "b"
    release_hold.assert_not_called()


def test_guest_that_must_boot_anew_gets_the_present_settings_of_its_networks(site, release_hold, monkeypatch):
    [domain] = site.drivers["a"].domains()
    site.drivers["b"].put(replace(domain, state=DomainState.PAUSED))
    follow_networks = Mock(return_value=None)
    monkeypatch.setattr("fleet.ledger.updates.follow_networks", follow_networks)
    site.evacuate("a")
    site.reconcile()

    site.work()

    assert "b" in site.runs_on()
    follow_networks.assert_called_once()


def end_copy_without_worker(site):
    """Return the watch of the source's `sf-resources`."""
    watch = DepartureWatch(site.workers["a"].control, site.drivers["a"])
    watch.look()
    [domain] = site.drivers["a"].domains()
    site.drivers["b"].put(replace(domain, state=DomainState.PAUSED))
    site.drivers["a"].delete(site.uuid, keep_disks=True)
    return watch


def test_guest_is_released_while_the_worker_of_its_source_is_down(site, release_hold):
    watch = end_copy_without_worker(site)
    site.dead.add("b")
    watch.look()
    site.dead.clear()
    watch.look()
    watch.look()
    release_hold.assert_called_once_with(site.uuid)

    site.work()
    site.work()
    assert site.instance().node == "b"


def test_late_report_does_not_release_a_guest_that_is_on_its_source_again(site, release_hold):
    [domain] = site.drivers["a"].domains()
    watch = end_copy_without_worker(site)
    site.dead.add("b")
    watch.look()
    site.dead.clear()
    site.drivers["a"].put(domain)
    watch.look()
    release_hold.assert_not_called()


def test_only_the_source_of_the_present_copy_can_report_a_departure(site, release_hold):
    [migration] = operations.unfinished(site.db, site.uuid)
    site.workers["b"].control.call(departures.report, site.uuid, migration.uuid)
    site.workers["a"].control.call(departures.report, site.uuid, site.ctx.new_uuid())
    end_copy_without_worker(site)
    site.evacuate("a")
    site.workers["a"].control.call(departures.report, site.uuid, migration.uuid)
    release_hold.assert_not_called()


def test_guest_of_a_dead_source_keeps_its_memory_if_there_is_a_receipt(site, release_hold, monkeypatch):
    [domain] = site.drivers["a"].domains()
    end_copy_without_worker(site)
    stop = Mock()
    monkeypatch.setattr(SimulatedHypervisor, "stop", stop)
    monkeypatch.setattr(SimulatedHypervisor, "release_on_receipt", lambda driver, _uuid: driver.put(domain))
    site.evacuate("a")

    site.work()

    assert (site.runs_on(), site.instance().node) == ({"b"}, "b")
    stop.assert_not_called()


def test_copy_needs_no_answer_from_the_worker_of_its_destination(site, monkeypatch):
    monkeypatch.setattr("tests.support.rigs.block_setup.answer_question", Mock(side_effect=WorkerSilent("it is slow")))

    site.work()

    assert site.runs_on() == {"b"}
