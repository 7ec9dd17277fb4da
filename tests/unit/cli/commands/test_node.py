"""`fleet node blocks`. tests/e2e/storage/test_blocks.py makes a block in a real Ceph."""

import json

import pytest

from fleet.cli import app
from fleet.client import Client

BLOCKS = [{"name": "hv10", "state": "blocked"}, {"name": "hv2", "state": "pending"}]


@pytest.mark.parametrize(("options", "expected"), [([], ["hv10", "hv2"]), (["--sort", "name"], ["hv2", "hv10"])])
def test_blocks_keep_the_order_of_the_api_unless_they_are_sorted(monkeypatch, capsys, options, expected):
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr("fleet.cli.nodes.node_scope.load", lambda _cli: None)
    monkeypatch.setattr(Client, "get", lambda *_: {"items": BLOCKS})

    assert app.run(["--json", "--url", "https://fleet.invalid", "node", "blocks", *options]) == 0

    assert [block["name"] for block in json.loads(capsys.readouterr().out)["items"]] == expected
