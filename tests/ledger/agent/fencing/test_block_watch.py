"""A worker ends its RBD guests on Ceph's word, and those that have not moved start again."""

from dataclasses import replace
from functools import partial

import pytest

from fleet.agent.fencing.block_watch import BlockWatch
from fleet.agent.node.guests import GuestWatcher
from fleet.model.domains.domain import StopCause
from fleet.model.domains.driver_errors import refused
from tests.support.rigs.block_setup import BlockSite


@pytest.fixture
def site(db, tmp_path):
    site = BlockSite(db, tmp_path)
    site.watch = partial(BlockWatch, site.drivers["a"], {"vms"}, blobs_path=str(tmp_path))
    return site


def running(site):
    return {domain.uuid for domain in site.drivers["a"].domains() if domain.state == "running"}


def test_two_questions_end_all_rbd_guests_and_no_other(site):
    local = site.add_guest("local")
    site.add_guest("root", pool="vms")
    site.add_guest("mixed", data_disks=[{"name": "data", "size_gb": 1, "pool": "vms"}])
    assert len(running(site)) == 4
    answers = [True, True]

    site.watch(lambda _pool: answers.pop()).step()

    assert running(site) == {local}


def test_answer_from_before_a_lift_ends_no_guest(site):
    answers = iter([True, False])

    site.watch(lambda _pool: next(answers)).step()

    assert running(site) == {site.uuid}


def test_guest_that_cannot_be_ended_shields_no_other(site, monkeypatch):
    other = site.add_guest("other", pool="vms")
    tried = set()

    def stop(uuid, **_options):
        tried.add(uuid)
        raise refused("it hangs")

    monkeypatch.setattr(site.drivers["a"], "stop", stop)
    site.watch(lambda _pool: True).step()

    assert tried == {site.uuid, other}


def test_restarted_worker_has_the_guest_started_again_but_only_once(site, monkeypatch):
    driver = site.drivers["a"]
    simulated = driver.domains

    def as_in_libvirt():
        return [
            domain if domain.state == "running" else replace(domain, stopped_by=StopCause.FORCED)
            for domain in simulated()
        ]

    monkeypatch.setattr(driver, "domains", as_in_libvirt)
    site.watch(lambda _pool: True).step()
    assert not running(site)
    watch = site.watch(lambda _pool: False)
    guests = GuestWatcher(site.workers["a"].control, "a", driver, is_stopped_by_block=watch.has_stopped)

    watch.step()
    guests.poll()
    site.work()

    assert running(site) == {site.uuid}
    watch.step()
    driver.stop(site.uuid, force=True)
    guests.poll()
    assert site.instance().state == "stopped"
