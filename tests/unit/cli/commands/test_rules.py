"""The advice of `fleet rules check`."""

import pytest

from fleet.cli import app
from fleet.client import Client
from fleet.model.scheduling.siblings import APART


@pytest.mark.parametrize("constraint", [APART, "placement.node n1"])
@pytest.mark.parametrize("awaits_wave", [True, False])
def test_no_move_is_advised_that_a_maintenance_will_make(monkeypatch, capsys, constraint, awaits_wave):
    broken = {"name": "db", "namespace": "ci", "node": "n2", "constraint": constraint, "neighbours": []}
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr(Client, "get_all", lambda *_, **_query: [broken | {"awaits_wave": awaits_wave}])

    assert app.run(["rules", "check"]) == 1

    advice = capsys.readouterr().err
    assert ("db: nothing to do" in advice, "migrate" in advice) == (awaits_wave, not awaits_wave)
