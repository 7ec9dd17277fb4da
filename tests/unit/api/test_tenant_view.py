"""What a tenant reads when SHOW_NODES_TO_TENANTS is false."""

import asyncio
from types import SimpleNamespace

import httpx
import pytest
from fastapi import FastAPI, Request

from fleet.api.access import access_to
from fleet.api.app import application
from fleet.api.routers.events import RenderedEvent
from fleet.api.shakenfist.routes import router as shakenfist
from fleet.api.tenant_view import VIEWS, TenantView, describes_placements
from fleet.cli.commands import placement
from fleet.cli.monitoring.event_text import print_events
from fleet.cli.printing.output import Output, OutputFormat
from fleet.model.access.permissions import TABLE
from fleet.services.access.caller import Caller
from fleet.services.scheduling import redaction


@pytest.mark.parametrize("name", ["events", "why"])
def test_a_key_may_be_named_like_a_redacted_route(name: str) -> None:
    app = FastAPI()
    app.add_middleware(TenantView)
    app.state.context = SimpleNamespace(configuration=lambda: SimpleNamespace(show_nodes_to_tenants=False))

    @app.delete("/keys/{name}", status_code=204)
    def delete(request: Request, name: str) -> None:
        request.scope["caller"] = Caller(namespace="acme")

    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://test")
    assert asyncio.run(client.delete(f"/keys/{name}")).status_code == 204


@pytest.mark.parametrize(
    ("facts", "shown"),
    [
        (
            {"ranked_total": 2, "counts": {"labels": {"x": 1}}},
            "code; 2 of 3 nodes fit (ruled out: 1 without the requested labels)",
        ),
        ({"ranked_total": 3}, "code; 3 of 3 nodes fit"),
        ({"counts": {"rules": {"x": 1, "y": 2}}}, "code; 0 of 3 nodes fit: 3 rules"),
        ({"stage": "capacity_guard", "refused": 2}, "code; the 2 nodes that were tried have no room"),
        ({"refused": 1, "dimensions": {"cpus": 1}}, "code; the node has no room: not enough vCPUs"),
        ({"stage": "capacity_guard", "counts": {"labels": {"x": 1}}}, "code"),
        ({"failing_stage": "node"}, "code"),
        ({"failing_stage": "cluster"}, "code; the text"),
        ({"code": "pin_ineligible", "stage": "image"}, "pin_ineligible"),
        ({"code": "out_of_capacity", "stage": "image"}, "out_of_capacity; the text"),
        ({"code": "claim_exceeded"}, "the text"),
    ],
)
def test_the_facts_decide_what_a_summary_shows(facts, shown: str) -> None:
    assert redaction.tenant_summary("the text", {"code": "code", **facts}) == shown


def test_every_route_that_describes_placements_to_tenants_has_a_view() -> None:
    routes = [route for route in (*application("test").routes, *shakenfist.routes) if describes_placements(route.path)]
    of_tenants = [route for route in routes if not TABLE[access_to(route.endpoint).permission].needs_system]

    assert {route.path for route in of_tenants} == set(VIEWS)


NEW = {"runner_up": "secret"}
DECISION = {"code": None, "outcome": "ranked", "summary": "secret is first", **NEW}
REMEDY = {"text": "Wait: then secret fits.", "advice": "Wait.", "node": "secret", "change": [{"action": "wait", **NEW}]}


@pytest.mark.parametrize(
    ("view", "document"),
    [
        (redaction.problem, {"code": "x", "errors": [NEW], "dimensions": [NEW], "remedies": [REMEDY | NEW], **NEW}),
        (redaction.decision, DECISION | {"stages": [NEW], "charged_to": NEW, "request": NEW, "record": DECISION}),
        (redaction.capacity, {"bounded": [NEW], "charged_to": NEW, **NEW}),
        (redaction.why, {"facts": {"chosen": NEW, **NEW}, "later": {"payload": NEW}, **NEW}),
        (redaction.event, {"payload": {"old": NEW, "requested_placement": NEW, **NEW}, **NEW}),
        (redaction.event, {"payload": {"reason": NEW, "gpus": [NEW]}}),  # listed fields that have become objects
        (redaction.event, {"part": 1, "message": "a new step of the scheduler", "payload": {"node": "secret"}}),
        (
            redaction.event,
            {"message": "schedule candidate secret lacks metrics", "payload": {"lacks_metrics": "secret"}},
        ),
    ],
)
def test_a_new_field_is_hidden_at_every_depth(view: redaction.View, document: dict) -> None:
    assert "secret" not in str(view(document))


def test_sentence_is_written_anew_from_what_the_tenant_sees() -> None:
    stored = {"message": "schedule at stage scheduling_state", "payload": {"candidates": []}}
    stored["payload"]["dropped"] = {"secret": {"reason": "cordoned"}}
    answer = RenderedEvent(part=1, at=0, level="info", **stored).model_dump()
    assert answer["sentence"] == "Ruled out: secret, because an operator cordoned the node"

    shown = redaction.event(answer)

    assert shown["sentence"] == "Ruled out: 1 node, because an operator cordoned the node"
    assert shown["routine"] is False


def test_hidden_candidates_are_not_printed_as_none(capsys: pytest.CaptureFixture[str]) -> None:
    event = {"at": "2026-01-01T00:00:00Z", "level": "info", "message": "stage"}
    print_events(
        Output(OutputFormat.HUMAN), [redaction.event(event | {"payload": {"candidates": ["n1"], "dropped": {}}})]
    )

    assert capsys.readouterr().out.endswith("stage: dropped: none; candidates_total 1\n")


def test_capacity_does_not_claim_that_there_are_no_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    totals = {"fits": 3, "binds": "cpus", "nodes": 2, "nodes_with_room": 2, "charged_to": {"fits": None}}
    answer = redaction.capacity(totals | {"items": [{"node": "n1"}], "next_cursor": "1"})
    api = SimpleNamespace(get=lambda *_, **__: answer)
    cli = SimpleNamespace(output=Output(OutputFormat.HUMAN), api=api, is_admin=False)
    placement.capacity(cli, shape="1x512x1", constraints=placement.ConstraintOptions())

    assert capsys.readouterr().out.endswith("2 of 2 nodes have capacity\n")


def test_explain_prints_the_counts_by_reason(capsys: pytest.CaptureFixture[str]) -> None:
    answer = {"summary": "", "ranked": [], "weights": {}, "stages": [], "counts": {"scheduling_state": {"cordoned": 2}}}
    placement.print_explanation(Output(OutputFormat.HUMAN), answer)

    assert capsys.readouterr().out.split()[-3:] == ["2", "scheduling_state", "cordoned"]


def test_tenant_sees_which_disks_a_restore_has_replaced():
    payload = {"only_disks": ["data"], "namesakes_overwritten": ["data"], "disks_left": ["root"]}

    assert redaction.event({"payload": payload})["payload"] == payload
