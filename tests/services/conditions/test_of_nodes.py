"""Cordons, idle workers and differing domains."""

import pytest

from fleet.services.conditions import of_nodes
from fleet.services.conditions.probes import Probe
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import watched_site
from tests.support.services.probed import probed, severities
from tests.support.services.sampled_nodes import put_into_maintenance

pytestmark = pytest.mark.system
site = watched_site.site


def found(site):
    cordons = of_nodes.cordon_probe(site.context)
    others = of_nodes.probe(site.db)
    return severities(site.db, Probe({*cordons.kinds, *others.kinds}, lambda: [*cordons.find(), *others.find()]))


def test_fenced_host_needs_a_person_once_it_has_returned(site):
    site.turn()
    assert found(site) == {}

    site.revive(storage="nfs")
    assert found(site) == {"node_cordoned:n1": "warning"}
    site.schedule("enabled", "n1")
    assert found(site) == {}


def test_operators_cordon_is_only_listed_for_a_week(site):
    site.schedule("cordoned", "n2", "n3")
    site.schedule("draining", "n4")
    put_into_maintenance(site.db, "n3")
    assert found(site) == {"node_cordoned:n2": "info"}

    execute(site.db, f"UPDATE conditions SET started_at = started_at - {of_nodes.FORGOTTEN_SECONDS}000000")
    assert found(site) == {"node_cordoned:n2": "warning"}
    put_into_maintenance(site.db, "n2")
    assert probed(site.db, of_nodes.cordon_probe(site.context))["node_cordoned:n2"].is_planned


def test_worker_is_idle_only_if_its_node_is_present_and_it_holds_nothing(site):
    site.stop(site.guest)
    waiting = site.create("waiting", placement={"node": "n2"})
    other = site.create("other", placement={"node": "n2"})
    assert found(site) == {}

    execute(site.db, "UPDATE operations SET next_attempt_at = next_attempt_at - 601000000")
    assert found(site) == {"operations_overdue:n2": "warning"}
    held = f"state = 'running', lease_expires_at = 2 * created_at WHERE uuid = '{other.operation_id}'"
    execute(site.db, f"UPDATE operations SET {held}")
    assert (found(site), site.operation(waiting.operation_id).state) == ({}, "pending")


def test_foreign_domain_is_no_difference(site):
    for name, kind in (("n2", "no_charge"), ("n3", "foreign")):
        differences = f'{{"uuid": "{kind}"}}'
        execute(site.db, "UPDATE nodes SET domain_differences = :text WHERE name = :name", text=differences, name=name)

    assert found(site) == {"domains_differ:n2": "warning"}
