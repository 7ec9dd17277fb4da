"""What a type writes, after it was built or read."""

from dataclasses import replace

import pytest

from fleet.model.operations.operation_params import CleanParams, DestructiveParams, MigrationParams, RestoreParams
from fleet.model.tasks.task_params import BalanceDetails, EvacuationDetails, MaintenanceParams, RebalanceDetails


def test_defaults_are_left_out_unless_they_are_always_stored() -> None:
    assert MigrationParams(parallel=2).stored() == {"parallel": 2}
    assert EvacuationDetails().stored() == {"rebuild": False, "restore": False}


def test_empty_values_that_differ_from_the_default_are_stored() -> None:
    assert MigrationParams(bandwidth_mb=0).stored() == {"bandwidth_mb": 0}
    assert CleanParams(pools=[], set_aside=False).stored() == {"pools": [], "set_aside": False}
    assert DestructiveParams(awaited_copies=[]).stored() == {"awaited_copies": []}
    assert MaintenanceParams().stored() == {"restarted": {}}


def test_keys_of_a_newer_release_survive_a_change() -> None:
    stored = {"snapshot": "old", "later": 1, "disks_before": {"sizes_gb": {}, "unconfirmed": [], "later": 2}}
    changed = replace(RestoreParams.of(stored), snapshot="new")
    assert changed.stored() == {**stored, "snapshot": "new"}
    assert stored["snapshot"] == "old"


def test_a_change_adds_no_key_that_was_absent() -> None:
    changed = replace(EvacuationDetails.of({"rebuild": True}), blocked_only=True)
    assert changed.stored() == {"rebuild": True, "blocked_only": True}


def test_a_field_that_returns_to_its_default_is_removed() -> None:
    in_doubt = CleanParams.of({"set_aside": True, "assumed_node_id": 1, "other_node_id": 2})
    assert replace(in_doubt, assumed_node_id=None, other_node_id=None).stored() == {"set_aside": True}


def test_sql_and_patches_can_name_only_fields() -> None:
    assert BalanceDetails.path("relieve") == "$.relieve"
    with pytest.raises(KeyError):
        RebalanceDetails.path("relief")
    with pytest.raises(KeyError):
        MaintenanceParams.patch(planned_at=None)
