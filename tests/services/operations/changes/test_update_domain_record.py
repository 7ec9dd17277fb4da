"""An update reaches the domain, and protection holds when a node dies. The nodes are simulated."""

import hashlib
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.agent.engine.dispatch import answer_wake_up
from fleet.agent.node.domain_reports import Comparison
from fleet.agent.node.guests import GuestWatcher
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.errors import Conflict, InstanceProtected
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.recovery import lost_node
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.domains import ADMIN, running
from tests.support.services.update_setup import update

pytestmark = pytest.mark.system

site = sites.site


def domain_on(site, node):
    (domain,) = site.driver(node).domains()
    return domain


def test_rebuild_finds_the_update_the_moved_pin_and_the_digest(site):
    uuid = running(site, user_data="#!/bin/sh", tags={"old": ""}).uuid
    woken = []
    update(replace(site.context, wake=woken.append), uuid, name="db", tags={"old": None, "role": "db"}, protected=True)
    with site.workshop() as worker:
        answer_wake_up(replace(worker, node="n2", control=site.as_node("n2")), uuid)
        assert domain_on(site, "n1").name != "db"
        answer_wake_up(replace(worker, node="n1", control=site.as_node("n1")), woken[0].operation_uuid)
    assert domain_on(site, "n1").name == "db"
    migrate_instance(site.context, site.instance(uuid), "n2", by=FLEET)
    for _ in ("prepare", "copy", "settle", "clean"):
        site.work()

    for _ in ("from the create's digest", "from a rebuilt one"):
        for table in ("charges", "instance_tags", "operations", "instances"):
            execute(site.db, f"DELETE FROM {table}")
        list(ledger_rebuild.rebuild(site.context, domain_audit.audit(site.context), "ann", dry_run=False))

        rebuilt = site.instance(uuid)
        assert (rebuilt.name, rebuilt.tags, rebuilt.pin, rebuilt.protected) == ("db", {"role": "db"}, "n2", True)
        assert rebuilt.user_data_sha256 == hashlib.sha256(b"#!/bin/sh").hexdigest()
        GuestWatcher(site.as_node("n2"), "n2", site.driver("n2")).poll()


@pytest.mark.parametrize("is_watched", [True, False], ids=["watcher", "comparison"])
def test_record_is_written_after_a_lost_wake_up_and_a_failure_and_then_no_more(site, monkeypatch, is_watched):
    uuid = running(site).uuid
    update(site.context, uuid, name="db")
    driver = site.driver("n1")
    write = Mock(wraps=driver.write_record, side_effect=HypervisorError(Fault.TIMED_OUT, "busy"))
    monkeypatch.setattr(driver, "write_record", write)

    def poll():
        if is_watched:
            GuestWatcher(site.as_node("n1"), "n1", driver).poll()
        else:
            comparison = Comparison(site.as_node("n1"), site.drivers, list, writes_records=True)
            comparison.compare([site.instance(uuid).node_id])

    poll()
    write.side_effect = None
    poll()
    poll()

    assert (domain_on(site, "n1").name, write.call_count) == ("db", 2)


@pytest.mark.parametrize("revision", ["0", "revision + 1"])
def test_protection_returns_from_the_domain_until_a_user_ends_it(site, revision):
    uuid = running(site).uuid
    poll = GuestWatcher(site.as_node("n1"), "n1", site.driver("n1")).poll
    update(site.context, uuid, protected=True)
    poll()
    execute(site.db, f"UPDATE instances SET protected = 0, revision = {revision}, updated_at = 1")
    execute(site.db, "DELETE FROM events")

    poll()
    assert site.instance(uuid).protected

    update(site.context, uuid, protected=False)
    poll()
    assert not domain_on(site, "n1").protected


def test_repeated_update_wakes_the_worker_again_and_a_dry_run_never(site):
    uuid = running(site).uuid
    update(site.context, uuid, name="db")
    wake = Mock()

    update(replace(site.context, wake=wake), uuid, name="other", dry_run=True)
    wake.assert_not_called()
    update(replace(site.context, wake=wake), uuid, name="db")
    wake.assert_called_once()


def test_protected_instance_is_not_rebuilt_but_its_node_can_be_given_up(site):
    protected, other = site.fill(2)
    update(site.context, protected, protected=True)

    task = site.run(site.evacuate(rebuild=True))

    assert (task.state, [move.details["action"] for move in task.moves]) == ("done", ["lost", "rebuild"])
    assert (site.instance(protected).state, site.instance(other).state) == ("lost", "running")
    lost_node.give_up(site.context, "n1", ADMIN)
    assert (site.instance(protected).state, site.charges(protected)) == ("lost", [])
    with pytest.raises(InstanceProtected):
        delete_instance(site.context, protected, None, by=FLEET)


def test_protection_is_refused_during_a_rebuild_until_that_is_cancelled(site):
    (uuid,) = site.fill(1)
    task = site.evacuate(rebuild=True)
    for _ in ("fence", "reserve"):
        task = site.step(task)
    (rebuild,) = operations.unfinished(site.db, uuid)

    with pytest.raises(Conflict, match=f"fleet operation cancel {rebuild.uuid}"):
        update(site.context, uuid, protected=True)
    assert not site.instance(uuid).protected

    cancel(site.context, rebuild, by=FLEET)
    update(site.context, uuid, protected=True)
    site.run(task)
    assert site.instance(uuid).state == "lost"


def test_protected_instance_restarts_from_shared_storage(site):
    site.publish("n1", "n2", storage="nfs")
    (uuid,) = site.fill(1)
    update(site.context, uuid, protected=True)

    site.run(site.evacuate(rebuild=True))

    domain = domain_on(site, "n2")
    assert (domain.protected, domain.revision) == (True, site.instance(uuid).revision)
