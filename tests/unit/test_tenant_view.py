"""What a tenant reads when SHOW_NODES_TO_TENANTS is false."""

import asyncio
from types import SimpleNamespace

import httpx
import pytest
from fastapi import FastAPI, Request

from fleet.api.tenant_view import TenantView
from fleet.cli.commands import placement
from fleet.cli.event_text import print_events
from fleet.cli.output import Output, OutputFormat
from fleet.services.scheduling.redaction import hide_nodes


@pytest.mark.parametrize("name", ["events", "why"])
def test_a_key_may_be_named_like_a_redacted_route(name: str) -> None:
    app = FastAPI()
    app.add_middleware(TenantView)
    app.state.context = SimpleNamespace(configuration=lambda: SimpleNamespace(show_nodes_to_tenants=False))

    @app.delete("/keys/{name}", status_code=204)
    def delete(request: Request, name: str) -> None:
        request.scope["caller"] = SimpleNamespace(is_admin=False)

    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://test")
    assert asyncio.run(client.delete(f"/keys/{name}")).status_code == 204


@pytest.mark.parametrize(
    ("summary", "shown"),
    [
        ("n1 is first of 2 of 3 nodes: spread, x; dropped: 1 labels", "2 of 3 nodes fit; dropped: 1 labels"),
        ("n1 was chosen at rank 2; 3 of 3 nodes fit: spread, x", "3 of 3 nodes fit"),
        ("0 of 3 nodes fit: 3 rules; 1 of 3 nodes lack the label row (n1)", "0 of 3 nodes fit: 3 rules"),
    ],
)
def test_a_summary_keeps_only_complete_clauses(summary: str, shown: str) -> None:
    assert hide_nodes({"code": "code", "summary": summary})["summary"] == f"code; {shown}"


def test_hidden_candidates_are_not_printed_as_none(capsys: pytest.CaptureFixture[str]) -> None:
    event = {"at": "2026-01-01T00:00:00Z", "level": "info", "message": "stage"}
    print_events(Output(OutputFormat.HUMAN), hide_nodes([event | {"payload": {"candidates": ["n1"], "dropped": {}}}]))

    assert capsys.readouterr().out.endswith("stage: dropped: none; candidates_total 1\n")


def test_capacity_does_not_claim_that_there_are_no_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    answer = hide_nodes({"fits": 3, "binds": "cpus", "nodes": 2, "nodes_with_room": 2, "charged_to": {"fits": None}})
    cli = SimpleNamespace(output=Output(OutputFormat.HUMAN), get=lambda *_, **__: answer)
    placement.capacity(cli, shape="1x512x1", constraints=placement.ConstraintOptions())

    assert capsys.readouterr().out.endswith("2 of 2 nodes have capacity\n")


def test_explain_prints_the_counts_by_reason(capsys: pytest.CaptureFixture[str]) -> None:
    answer = {"summary": "", "ranked": [], "weights": {}, "stages": [], "counts": {"scheduling_state": {"cordoned": 2}}}
    placement.print_explanation(Output(OutputFormat.HUMAN), answer)

    assert capsys.readouterr().out.split()[-3:] == ["2", "scheduling_state", "cordoned"]
