"""Progress output appears immediately on a terminal and is minimal elsewhere."""

from __future__ import annotations

from io import StringIO
from typing import Any

import pytest
from rich.console import Console

from fleet.cli import app
from fleet.cli.printing import output
from fleet.cli.printing.steps import steps
from fleet.loadtest.simulate import SimulationInputs

SMALL = ("simulate", "--seeds", "2", "--nodes", "2", "--duration", "5", "--strategies", "load-aware")


def terminal() -> Console:
    return Console(file=StringIO(), force_terminal=True, width=100)


def written(console: Console) -> str:
    assert isinstance(console.file, StringIO)
    return console.file.getvalue()


def test_bar_appears_before_first_step() -> None:
    console = terminal()

    with steps(console) as bars:
        done = bars.count("nodes", 6)
        before = written(console)
        for _ in range(6):
            done()

    assert "0/6" in before
    assert "6/6" in written(console)


@pytest.mark.parametrize(("lines", "expected"), [(True, 10), (False, 0)])
def test_without_terminal_prints_line_per_tenth_or_nothing(lines: bool, expected: int) -> None:
    console = Console(file=StringIO())

    with steps(console, lines=lines) as bars:
        done, left = bars.count("nodes", 20), bars.left("instances")
        for _ in range(20):
            done()
        left(0)

    assert written(console).count(" nodes: ") == expected
    assert written(console).count(" instances: ") == bool(expected)


def test_simulation_shows_bar_before_its_first_seed_is_drawn(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    err, out, before = terminal(), Console(), []
    draw = SimulationInputs.scenario

    def drawn(inputs: SimulationInputs, seed: int) -> Any:
        before.append(written(err))
        return draw(inputs, seed)

    monkeypatch.setattr(output, "console", lambda *, error=False: err if error else out)
    monkeypatch.setattr(SimulationInputs, "scenario", drawn)
    assert app.run(SMALL) == 0

    assert "seeds drawn" in before[0]
    assert "0/2" in before[0]
    assert "requests answered" in written(err)
    assert "requests answered" not in capsys.readouterr().out


def test_simulation_without_terminal_prints_only_report(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert app.run(SMALL) == 0

    captured = capsys.readouterr()
    assert captured.err == ""
    assert "requests answered" not in captured.out
