"""The types of `params` and `details` read what the revisions have made of each release, and write the same."""

import json
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.model.base.stored_form import StoredForm
from fleet.model.operations import operation_params
from fleet.model.storage.disk_change import CHANGE_KINDS, DiskChange
from fleet.model.tasks import task_params
from fleet.model.tasks.maintenance import Options
from tests.compat import baseline_files, sql_script

# The first release stored neither tasks nor parameters.
_, *BASELINES = baseline_files.matching("*-sqlite.sql")
DOCUMENTS = """
    SELECT kind, params FROM operations WHERE params IS NOT NULL
    UNION ALL SELECT kind || ' details', details FROM tasks
    UNION ALL SELECT kind || ' params', params FROM tasks
    UNION ALL SELECT kind || ' move', m.details FROM task_moves m JOIN tasks t ON t.id = m.task_id
        WHERE m.details <> '{}'
"""
FORMS: dict[str, type[StoredForm]] = {
    "change_disc": operation_params.CdromParams,
    "clean": operation_params.CleanParams,
    "evacuate": operation_params.EvacuationParams,
    "fork": operation_params.ForkParams,
    "migrate": operation_params.MigrationParams,
    "move_disk": operation_params.DiskMoveParams,
    "revive": operation_params.RevivalParams,
    "repair_disks": operation_params.RepairParams,
    "rescue": operation_params.RescueParams,
    "resize": operation_params.ResizeParams,
    "restore": operation_params.RestoreParams,
    "snapshot": operation_params.SnapshotParams,
    "stop": operation_params.PowerParams,
    "drain details": task_params.DrainDetails,
    "drain params": task_params.DrainParams,
    "evacuate details": task_params.EvacuationDetails,
    "evacuate params": task_params.EvacuationTaskParams,
    "evacuate move": task_params.VerdictDetails,
    "maintenance details": Options,
    "maintenance params": task_params.MaintenanceParams,
    "rebalance details": task_params.ReliefDetails,
    "rebalance params": task_params.RebalanceParams,
}


def as_json(document: dict[str, Any]) -> Any:
    return json.loads(json.dumps(document))


@pytest.mark.parametrize("baseline", BASELINES, ids=lambda path: path.name)
def test_documents_of_a_release_make_the_round_trip(baseline: Path, sqlite_url: str) -> None:
    sql_script.load(sqlite_url, baseline_files.read(baseline))
    with closing(Database(sqlite_url)) as db:
        migrate(db)
        with db.read() as conn:
            rows = conn.exec_driver_sql(DOCUMENTS).all()
    assert rows
    for kind, text in rows:
        stored = json.loads(text)
        if kind in CHANGE_KINDS:  # an older disk lacks options that have come since
            written = DiskChange.of(stored).stored(None)
            assert written["disk"].items() >= stored["disk"].items()
            assert {**written, "disk": stored["disk"]} == stored
            continue
        is_resize = kind == "migrate" and operation_params.ResizeParams.are_in(stored)
        form = FORMS["resize" if is_resize else kind].of(stored)
        assert form.stored() == stored, kind
        # Without its origin, each value passes through its field.
        rebuilt = as_json(replace(form, _origin=None).stored())
        assert rebuilt.items() >= stored.items(), kind
        assert rebuilt.keys() - stored.keys() <= {"restarted"}, kind
