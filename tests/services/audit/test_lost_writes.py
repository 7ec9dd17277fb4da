"""The audit after Galera has started without a member. tests/soak/test_galera_majority.py has a real cluster."""

from dataclasses import replace

import pytest

from fleet.ledger.db import galera_epoch
from fleet.ledger.nodes import samples
from fleet.ledger.records import instances
from fleet.services.audit import lost_writes
from tests.support.rigs import sites
from tests.support.rigs.domains import foreign, ledger_state, put
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def lost_guest(site: Outage, node: str, name: str) -> str:
    return put(site, node, replace(foreign(name), owned=True, request={"namespace": "system"})).uuid


def audit(site: Outage) -> None:
    """A turn may end after one node."""
    for _ in range(5):
        lost_writes.advance(site.context)


def start_cluster(monkeypatch: pytest.MonkeyPatch, epoch: int) -> None:
    monkeypatch.setattr(galera_epoch, "read", lambda _db: f"00000000-{epoch:04x}-8fee-8000-000000000000")


def test_each_start_records_the_lost_guests_once(site: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    first = lost_guest(site, "n1", "first")
    stranger = put(site, "n1", foreign("stranger")).uuid
    audit(site)
    assert instances.get(site.db, first) is None

    start_cluster(monkeypatch, 1)
    audit(site)
    assert ledger_state(site, first) == ("running", "n1", 1)
    assert instances.get(site.db, stranger) is None

    second = lost_guest(site, "n1", "second")
    audit(site)
    assert instances.get(site.db, second) is None

    start_cluster(monkeypatch, 2)
    audit(site)
    assert ledger_state(site, second) == ("running", "n1", 1)
    assert site.count("events WHERE message = 'database started without a member'") == 2


def test_missing_node_is_audited_when_it_returns(site: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    late = lost_guest(site, "n1", "late")
    early = lost_guest(site, "n2", "early")
    site.kill("n1")
    assert samples.mark_missing(site.db, 120, is_fast=False) == ["n1"]
    start_cluster(monkeypatch, 1)
    audit(site)
    assert ledger_state(site, early) == ("running", "n2", 1)
    assert instances.get(site.db, late) is None

    site.revive("n1")
    audit(site)
    assert ledger_state(site, late) == ("running", "n1", 1)
