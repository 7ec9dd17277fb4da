"""A maintenance that stalls or finishes no node needs attention."""

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.access.reach import Reach
from fleet.services.monitoring import attention
from fleet.services.monitoring.metrics import Gauges
from fleet.services.tasks import maintenance, steps
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.maintenance_steps import advance, bring_back, n1, site, start_n1
from tests.support.rigs.operation_steps import running
from tests.support.rigs.sites import Outage, site_on_emptied_ledger

pytestmark = pytest.mark.system

__all__ = ["site", "site_on_emptied_ledger"]


def trouble_after(site: Outage, minutes: int) -> str | None:
    with time_travel.ago(site.db, -60 * minutes):
        found = attention.read(site.db, None).maintenance
        (gauge,) = [one for one in Gauges(site.db).collect() if one.name == "scheduler_maintenance_trouble"]
        assert attention.read(site.db, Reach("shop")).maintenance is None
    assert [sample.labels["cause"] for sample in gauge.samples] == ([found.cause] if found else [])
    return found and f"{found.cause}: {found.why}"


def test_maintenance_without_a_finished_node_is_listed_for_a_day(site):
    running(site, "n1")
    start_n1(site)
    advance(site, 1)

    assert trouble_after(site, 0).startswith("no_node_finished: it finished no node; n1 (")
    assert trouble_after(site, 25 * 60) is None


@pytest.mark.parametrize("cancels", [False, True])
def test_ready_node_stalls_sooner_if_it_is_silent(site, cancels):
    start_n1(site)
    advance(site)
    if cancels:
        maintenance.cancel(site.context, by=FLEET)

    assert trouble_after(site, 20) is None
    assert trouble_after(site, 35) == "stalled: n1 went down, and has not come back"
    with time_travel.ago(site.db, -60 * 110):
        site.publish("n1")
    assert trouble_after(site, 110) is None
    assert trouble_after(site, 125) == "stalled: it waits for `fleet maintenance done` for n1"
    bring_back(site)
    assert trouble_after(site, 125) is None


def test_move_is_progress_while_a_worker_holds_it(site):
    running(site, "n1")
    task = start_n1(site, ignore_pins=True)
    site.elect()
    site.step(task)
    site.step(steps.get(site.context, n1(site).drain_id))

    assert trouble_after(site, 35).startswith("stalled: n1 (")
    with time_travel.ago(site.db, -36_000):
        assert maintenance.latest(site.context).idle_seconds > 35_000
        execute(site.db, "UPDATE operations SET state = 'running', lease_expires_at = {now} * 2 WHERE kind = 'migrate'")
        assert maintenance.latest(site.context).idle_seconds == 0
    assert trouble_after(site, 600) is None
