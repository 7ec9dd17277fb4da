"""When a worker resumes a guest that a full pool has paused."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.agent.watches.full_pools import RETRY_SECONDS
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.nodes import blocks
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, PauseReason
from fleet.services.operations.moves.migration_requests import migrate_instance
from tests.support.rigs.block_setup import BlockSite


class PausedGuest:
    def __init__(self, site):
        self.site = site
        self.has_room = Mock(return_value=True)
        self._now = 0.0
        self._driver = site.drivers["a"]
        self._watcher = GuestWatcher(site.workers["a"].control, "a", self._driver, lambda: self._now)

    def pause(self, reason=PauseReason.IO_ERROR):
        [domain] = self._driver.domains()
        self._driver.put(replace(domain, state=DomainState.PAUSED, paused_by=reason))
        self._watcher.poll()

    def runs_after(self, seconds):
        self._now += seconds
        self._watcher.poll()
        return "a" in self.site.runs_on()


@pytest.fixture
def guest(db, tmp_path, monkeypatch):
    made = PausedGuest(BlockSite(db, tmp_path))
    monkeypatch.setattr(SimulatedHypervisor, "has_room_again", made.has_room)
    monkeypatch.setattr(SimulatedHypervisor, "resume_after_full_pool", SimulatedHypervisor.resume)
    made.pause()
    return made


def test_guest_resumes_when_there_is_room_but_not_in_a_tight_loop(guest):
    guest.has_room.return_value = False
    assert not guest.runs_after(RETRY_SECONDS)
    guest.has_room.return_value = True
    assert guest.runs_after(RETRY_SECONDS)

    guest.pause()
    assert not guest.runs_after(1)
    assert guest.runs_after(RETRY_SECONDS)


def test_pause_on_purpose_stays(guest):
    guest.pause(PauseReason.USER)
    assert not guest.runs_after(RETRY_SECONDS)


@pytest.mark.parametrize("obstacle", ["migration", "missing node", "evacuation", "block"])
def test_guest_that_may_run_elsewhere_stays_paused(guest, obstacle):
    def interfere(_uuid):
        if obstacle == "migration":
            migrate_instance(site.ctx, site.instance(), "b", by=FLEET)
        elif obstacle == "missing node":
            site.freeze("a")
        elif obstacle == "evacuation":
            site.evacuate("a")
        else:
            blocks.request(site.db, "a", site.ctx.new_uuid(), "test")
        happened.append(obstacle)
        return True

    site = guest.site
    happened = []
    guest.has_room.side_effect = interfere  # after the worker's report

    assert not guest.runs_after(RETRY_SECONDS)
    assert happened
