"""RECOVERY_PACE from the sample to the evacuation, and the silent nodes that were not simply active."""

from contextlib import closing
from decimal import Decimal
from unittest.mock import Mock

import pytest

from fleet.ledger.nodes import fencings, samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.errors import Conflict
from fleet.model.nodes.sample import SampleIn
from fleet.services.inventory import nodes, sample_calls
from fleet.services.runtime.reconciler import Leadership, Reconciler
from fleet.services.tasks import evacuate, steps
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import assert_exact
from tests.support.rigs.domains import ledger_state
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.rig import METRICS

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        site.configure(RECOVERY_PACE="fast")
        site.steady_seconds = 15
        with time_travel.still(site.db):
            yield site


def sample(site, *, follows_pace=True, **fields):
    report = sample_calls.SampleReport(SampleIn("n1", METRICS | {"storage": "nfs"}, **fields), {})
    return site.as_node("n1").call(sample_calls.publish, {site.node_ids[0]: report}, follows_pace=follows_pace)


def state_after(site, seconds):
    site.silence("n1", seconds)
    leadership = Leadership(site.db, "leader", site.lease)
    steady_seconds = Mock(return_value=site.steady_seconds)
    Reconciler(site.db, Mock(), site.context.configuration, leadership, steady_seconds=steady_seconds).mark_missing()
    return nodes.get(site.db, "n1").state


def test_node_is_missing_after_25_seconds_and_evacuated_after_40(site):
    assert sample(site) == 5
    assert [state_after(site, seconds) for seconds in (24, 1, 14)] == ["active", "missing", "missing"]
    site.turn()
    assert site.agent.calls == []

    site.silence("n1", 1)
    site.turn()

    site.configure(RECOVERY_PACE="normal")  # its last sample must not count as a return
    task = site.run(steps.get(site.context, fencings.listing(site.db, 1)[0].task_id))
    assert ledger_state(site, site.guest) == ("running", task.moves[0].destination, 1)


@pytest.mark.parametrize("case", ["single sample", "sampled before the change", "explicit age"])
def test_short_silence_binds_only_a_node_that_was_told(site, case):
    if case == "sampled before the change":
        site.configure(RECOVERY_PACE="normal")
    if case == "explicit age":
        site.configure(NODE_METRICS_MAX_AGE_SECONDS="120")
    answer = sample(site, follows_pace=case != "single sample")
    site.configure(RECOVERY_PACE="fast")

    assert (answer is None) == (case == "single sample")
    assert [state_after(site, seconds) for seconds in (119, 1)] == ["active", "missing"]


def test_slow_measuring_is_no_silence(site):
    sample(site, age_seconds=Decimal(15))
    assert [state_after(site, seconds) for seconds in (39, 1)] == ["active", "missing"]


def test_gap_of_the_services_makes_no_node_missing(site):
    sample(site)
    site.steady_seconds = 14

    assert state_after(site, 100) == "active"
    with pytest.raises(Conflict, match="responds"):
        evacuate.preview(site.context, "n1")


@pytest.mark.parametrize(("gap_seconds", "wait_seconds"), [(30, 15), (100, 85), (3600, 300)])
def test_long_gap_gives_a_node_time_to_boot(site, gap_seconds, wait_seconds):
    sample(site)
    state_after(site, gap_seconds + wait_seconds - 1)
    site.steady_seconds = wait_seconds - 1
    site.turn()
    assert (site.refusals(), site.switched()) == (["service_gap"], [])

    site.silence("n1", 1)
    site.steady_seconds = wait_seconds
    site.turn()
    assert site.fencing_states() == ["done"]


def test_listing_shows_the_wait_that_applies(site):
    assert cluster_config.entry(site.db, "FENCE_AFTER_SECONDS").value == "15"
    site.configure(FENCE_AFTER_SECONDS="300")
    assert site.context.configuration().fence_after_seconds == 300


def test_node_in_error_is_recovered_once_it_is_silent(site):
    sample(site, healthy=False)
    assert [state_after(site, seconds) for seconds in (24, 16)] == ["error", "missing"]
    assert_exact(site.db)

    site.turn()

    assert site.fencing_states() == ["done"]
    sample(site, healthy=False)
    assert (samples.mark_missing(site.db, 120), nodes.get(site.db, "n1").state) == ([], "error")
