"""How the options of a play are read, and compare with an instance."""

from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
from ansible.parsing.dataloader import DataLoader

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


def test_text_options_get_the_text_of_the_play(monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(COLLECTIONS)
    typed_text = import_module("ansible_collections.fleet.cloud.plugins.plugin_utils.typed_text")
    spec = {"image": {"type": "str"}, "cpus": {"type": "int"}}
    (tmp_path / "task.yml").write_text("image: 24.10\ncpus: 2\ntags: {version: 1.10, rack: 010, country: no, 07: a}")
    arguments = DataLoader().load_from_file(str(tmp_path / "task.yml"))

    assert typed_text.with_typed_text(arguments, spec) == {
        "image": "24.10",
        "cpus": 2,
        "tags": {"version": "1.10", "rack": "010", "country": "no", "07": "a"},
    }
    assert typed_text.with_typed_text({"tags": {"a": 7, "b": True}}, spec) == {"tags": {"a": "7", "b": "true"}}
    with mock.patch.object(typed_text, "Display") as display:
        assert typed_text.with_typed_text({"tags": {"computed": 1.1}}, spec) == {"tags": {"computed": "1.1"}}
    assert "put it in quotes" in display().warning.call_args.args[0]
