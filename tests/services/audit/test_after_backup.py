"""A ledger that is older than the nodes, as after a restore, destroys and duplicates no guest."""

from dataclasses import replace

import pytest

from fleet.ledger.backup import loading
from fleet.ledger.nodes import surveys
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.abilities import Abilities
from fleet.model.operations.operation import WorkResult
from fleet.services.audit import domain_audit, ledger_rebuild, survey
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.node import guests
from fleet.services.operations.power.power import change_power
from fleet.services.recovery import returned_instances
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import domains
from tests.support.rigs.domains import ON_N1, foreign, ledger_state, put, running

pytestmark = pytest.mark.system

answered_in_process = domains.answered_in_process


def run_open_work(rig):
    returned_instances.resume_returned(rig.context)
    for _ in range(3):
        for row in rows(rig.db, "SELECT uuid FROM operations WHERE finished_at IS NULL"):
            rig.carry_out(row["uuid"])


def rebuild(rig):
    return [
        row["result"] for row in ledger_rebuild.rebuild(rig.context, domain_audit.audit(rig.context), "", dry_run=False)
    ]


@pytest.mark.parametrize("discards", [True, False])
def test_repeated_migration_keeps_guest_on_destination(rig, discards):
    guest = running(rig)
    migrate_instance(rig.context, rig.instance(guest.uuid), "n2", by=FLEET)
    rig.driver("n1").delete(put(rig, "n2", guest).uuid)

    if discards:
        assert [row["ended"] for row in discard_open_work(rig.db, "ann")] == ["migrate operation"]
    run_open_work(rig)

    assert (rig.homes(guest.uuid), rebuild(rig)) == (["n2"], ["restored"])
    assert ledger_state(rig, guest.uuid) == ("running", "n2", 1)


def test_only_deletes_continue(rig):
    evacuated, doomed, created = running(rig), running(rig), rig.create(**ON_N1)
    execute(rig.db, "UPDATE instances SET state = 'lost', lost_from = 'running' WHERE uuid = :id", id=evacuated.uuid)
    rig.driver("n1").stop(put(rig, "n2", evacuated).uuid, force=True)
    delete_instance(rig.context, doomed.uuid, None, by=FLEET)
    put(rig, "n2", replace(foreign("redirected"), uuid=created.uuid, owned=True))

    assert {row["ended"] for row in discard_open_work(rig.db, "ann")} == {"state lost", "create operation"}
    assert discard_open_work(rig.db, "ann") == []
    run_open_work(rig)

    assert [(one.uuid, one.state) for one in rig.driver("n1").domains()] == [(evacuated.uuid, DomainState.SHUT_OFF)]
    assert rebuild(rig) == ["restored"] * 2
    assert {ledger_state(rig, one.uuid) for one in (evacuated, created)} == {("running", "n2", 1)}


def test_old_copy_does_not_start_after_a_load_by_hand(rig):
    guest = running(rig)
    rig.driver("n1").stop(put(rig, "n2", guest).uuid, force=True)
    execute(rig.db, "UPDATE instances SET state = 'stopped'")
    for name in ("n1", "n2"):
        guests.report_worker(rig.as_node(name).scope, name, Abilities(version="1"))
    loading.stamp(rig.db)
    execute(rig.db, "UPDATE summaries SET updated_at = 1, content = JSON_OBJECT('table_created_at_us', 0)")

    start = change_power(rig.context, guest.uuid, None, OperationKind.START, by=FLEET).operation_id
    assert rig.carry_out(start) == WorkResult.WAITS
    survey.advance(rig.context)
    execute(rig.db, "UPDATE operations SET next_attempt_at = 0")

    assert rig.carry_out(start) == "failed"
    assert (rebuild(rig), ledger_state(rig, guest.uuid)) == (["restored"], ("running", "n2", 1))
    survey.advance(rig.context)
    assert surveys.unfinished(rig.db) == []


def test_rebuild_ignores_second_copy(rig):
    guest = put(rig, "n2", running(rig))

    assert (rebuild(rig), ledger_state(rig, guest.uuid)) == ([], ("running", "n1", 1))
