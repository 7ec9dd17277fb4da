"""A play that wants an instance meets a delete that waits for a copy."""

from importlib import import_module
from pathlib import Path
from unittest import mock

import pytest

COLLECTIONS = Path(__file__).parents[2] / "deploy/ansible/collections"


@pytest.mark.parametrize("ending", ["done", "failed"])
def test_instance_counts_as_absent_only_if_its_delete_succeeds(monkeypatch, ending):
    monkeypatch.syspath_prepend(COLLECTIONS)
    checks = import_module("ansible_collections.fleet.cloud.plugins.plugin_utils.instance_checks")
    delete = {
        "uuid": "d",
        "kind": "delete",
        "requested_kind": "delete",
        "state": "pending",
        "instance_uuid": "i",
        "finished_at": None,
    }
    instance = mock.Mock(uuid="i", state="running")
    run = mock.Mock(is_check=False, options={"wait_seconds": 1})
    run.client.get.side_effect = [{"items": [delete]}, delete | {"state": ending, "error": "no room"}]
    run.client.instances.get.return_value = instance

    left = checks.after_delete(run, instance)

    if ending == "done":
        assert left is None
    else:
        assert left is instance
        run.warn.assert_called_once_with("delete of instance i failed: no room")
