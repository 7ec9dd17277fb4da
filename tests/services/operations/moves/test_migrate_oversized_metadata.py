"""Instances and decisions that were stored before metadata was limited to 64 KiB."""

import json
from contextlib import closing
from dataclasses import replace

import pytest

from fleet.model import request
from fleet.model.operations.operation import WorkResult
from fleet.placement.formats.record import encode_decision
from fleet.services.explaining.decisions import replay
from tests.support.ledger import fleet_setup
from tests.support.rigs.operation_steps import begin, carry_on
from tests.support.rigs.rig import Rig
from tests.support.services.reschedule_setup import assert_replays

pytestmark = pytest.mark.system

METADATA = {"notes": "x" * 200_000, "affinity": {"require_without_tag": ["noisy"]}}


@pytest.mark.parametrize("named", [False, True])
def test_instance_migrates_and_its_decisions_replay(named, tmp_path, mariadb_ledger_url, redis_url, monkeypatch):
    with closing(Rig(tmp_path, mariadb_ledger_url, redis_url, node_count=3)) as rig:
        rig.create(placement={"node": "n2"}, tags=["noisy"])
        with monkeypatch.context() as earlier_version:
            earlier_version.setattr(request, "METADATA_BYTES_MAX", 2**20)
            created = rig.create(metadata=METADATA)
        with pytest.raises(ValueError, match="64 KiB"):
            rig.create(metadata=METADATA)
        assert rig.carry_out(created.operation_id) is WorkResult.DONE

        first = assert_replays(rig.context, rig.instance(created.uuid).decision_id)
        # Earlier versions stored all metadata with the decision.
        old_row = replace(first, request={**first.request, "metadata": METADATA})
        assert encode_decision(replay(rig.db, old_row)) == first.record

        [destination] = {"n1", "n3"} - {rig.instance(created.uuid).node}
        assert carry_on(rig, begin(rig, created.uuid, destination if named else None)) is WorkResult.DONE

        moved = rig.instance(created.uuid)
        assert (moved.node, moved.request["metadata"]) == (destination, METADATA)
        [row] = fleet_setup.rows(rig.db, "SELECT id FROM decisions WHERE reason = 'migrate'")
        move = assert_replays(rig.context, row["id"])
        assert len(json.dumps(move.request)) < 1000
        assert rig.differences() == []
