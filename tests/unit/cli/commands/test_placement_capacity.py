"""`fleet capacity` output: how many more instances fit, and the limiting resource."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from fleet.cli.commands import placement
from fleet.cli.printing.output import Output, OutputFormat
from fleet.placement.explain.shape_count import DIMENSIONS

NODE = {"node": "n1", "fits": 3, "binds": "cpus", "reason": None}


def output_lines(capsys: pytest.CaptureFixture[str], *, fits: int | None = None, **figures: Any) -> list[str]:
    charged = {"payer": "claim", "fits": fits, "binds": None if fits is None else "memory_mb"}
    found = {"fits": 3, "on_nodes": 3, "nodes": 1, "nodes_with_room": 1, "items": [NODE], "next_cursor": None}
    api = SimpleNamespace(get=lambda *_, **__: {**found, "charged_to": charged, **figures})
    cli = SimpleNamespace(output=Output(OutputFormat.HUMAN), api=api, is_admin=False)
    placement.capacity(cli, shape="1x512x1", constraints=placement.ConstraintOptions())
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize("dimension", DIMENSIONS)
def test_limiting_resource_is_described(dimension: str, capsys: pytest.CaptureFixture[str]) -> None:
    expected = {"cpus": "vCPUs", "memory_mb": "memory", "disk_gb": "disk"}
    expected |= {"instances": "slots", "gpus": "GPUs"}

    assert output_lines(capsys, binds=dimension)[1] == f"limited by {expected[dimension]} on most nodes"


def test_stage_that_excludes_nodes_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert output_lines(capsys, binds="scheduling_state", fits=None)[1] == "scheduling_state excludes most nodes"


def test_payer_limit_below_node_capacity_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    lines = output_lines(capsys, binds="claim memory_mb", fits=2)

    assert lines[1] == "3 on the nodes, but the namespace's claim allows 2: limited by memory"


def test_unfinished_count_has_both_bounds(capsys: pytest.CaptureFixture[str]) -> None:
    assert output_lines(capsys, binds="cpus", fits_at_least=0)[0] == "at least 0 and at most 3 more of 1x512x1 fit"


def test_failure_reserve_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert output_lines(capsys, binds="failure_reserve cpus")[1].endswith("no more than that: limited by vCPUs")
