"""The words for decisions and operations."""

import json

import pytest

from tests.e2e.web.steps import MARKUP, in_module
from tests.support.api.served import Served
from tests.support.programs.browser import Page

pytestmark = pytest.mark.system


def test_summaries_name_no_stage_and_no_code(served: Served, page: Page) -> None:
    expected = {
        "0 of 13 nodes fit: 9 scheduling_state, 4 sufficient_idle_memory": (
            "None of the 13 nodes fits (ruled out: 9 cordoned or draining, 4 short of memory)"
        ),
        "out_of_capacity; 0 of 3 nodes fit: 2 resources (not enough licence), 1 is its current node": (
            "None of the 3 nodes fits (ruled out: 2 because there is not enough licence, 1 is its current node)"
        ),
        "0 of 5 nodes fit: 5 resources (pool bulk is missing on 5)": (
            "None of the 5 nodes fits (ruled out: 5 because pool bulk is missing)"
        ),
        "node hv1 is not eligible: cordoned (an operator cordoned the node), at stage scheduling_state": (
            "Node hv1 cannot take it: an operator cordoned the node"
        ),
        "the namespace's claim has no room: memory_mb (limit 4096, used 3072, requested 2048)": (
            "The namespace's claim has no room: 3 GiB of 4 GiB of memory in use, 2 GiB more needed"
        ),
        "node is the only node, and it fits": "node is the only node, and it fits",
    }
    page.sign_in("system", served.admin_key)

    written = f"{json.dumps(list(expected))}.map((summary) => module.decisionSentence({{summary}}))"

    assert in_module(page, "sentences/decisions.js", written) == list(expected.values())


def test_brief_decision_has_no_counts_and_no_scores(page: Page) -> None:
    page.sees("Sign in")
    summary = "hv1 is the first choice of the 2 nodes that fit (ruled out: 1 cordoned); strategy spread: 3 % committed"

    brief = in_module(page, "sentences/decisions.js", f"module.briefDecision({json.dumps({'summary': summary})})")

    assert brief == "hv1 is the first choice of the 2 nodes that fit"


def test_steps_and_backticks_do_not_show(page: Page) -> None:
    page.sees("Sign in")
    operation = {
        "requested_kind": "create",
        "kind": "create",
        "state": "running",
        "step": "hypervisor_create:1",
        "error": "see `fleet status`",
    }

    row = in_module(page, "ui/operation.js", f"module.operationTable([{json.dumps(operation)}]).textContent")
    notice = in_module(
        page, "ui/widgets.js", f"module.notice('warn', ['`{MARKUP}`']).querySelector('code').textContent"
    )

    assert "creating the guest" in row
    assert "see fleet status" in row
    assert notice == MARKUP
