"""How a play's `node` compares with the pin of an instance."""

from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.client import Instance

COLLECTIONS = Path(__file__).parents[2] / "deploy/ansible/collections"


@pytest.mark.parametrize(
    ("node", "pin", "placement"),
    [("b", "b", None), ("a", "b", {"node": "a"}), ("b", "c", {"node": "a"}), ("b", "a", None)],
    ids=["moved with its instance", "forced away", "forced to a third node", "forced to the play's node"],
)
def test_play_replaces_another_pin_unless_it_has_moved_with_its_instance(monkeypatch, node, pin, placement):
    monkeypatch.syspath_prepend(COLLECTIONS)
    options = import_module("ansible_collections.fleet.cloud.plugins.plugin_utils.instance_options")
    run = SimpleNamespace(options={"node": "a"}, given=lambda *_names: {})
    stored = dict.fromkeys(("name", "protected", "tags", "metadata", *options.SETTINGS))
    instance = Instance.of(stored | {"node": node, "placement": {"node": pin, "labels": {}}})

    assert options.update_body(run, instance).get("placement") == placement
