"""Codes and statuses: the table of the requirements, line by line, and the headers that go with them."""

from __future__ import annotations

import json

import pytest

from fleet.api.problems import CODES, MEDIA_TYPE, of_error, problem
from fleet.ledger.db.driver_errors import unavailable as database_unavailable
from fleet.model import errors
from fleet.model.domains import driver_errors
from fleet.queue.connection import unavailable as queue_unavailable

# The status table of the requirements, plus our codes for HTTP-level errors: 405, 413 and 500.
STATUSES = {
    "invalid_request": 400,
    "not_supported": 400,
    "unauthenticated": 401,
    "forbidden": 403,
    "quota_exceeded": 403,
    "claim_exceeded": 403,
    "not_found": 404,
    "node_not_found": 404,
    "unknown_image": 404,
    "conflict": 409,
    "affinity_unsatisfiable": 409,
    "claim_exists": 409,
    "claim_below_usage": 409,
    "claim_not_active": 409,
    "idempotency_mismatch": 422,
    "rate_limited": 429,
    "claim_delete_failed": 500,
    "placement_busy": 503,
    "affinity_unsatisfied": 503,
    "pin_ineligible": 503,
    "labels_unmatched": 503,
    "no_gpu_nodes": 503,
    "no_nodes": 503,
    "no_schedulable_nodes": 503,
    "claim_not_ready": 503,
    "claim_conflict": 503,
    "database_unavailable": 503,
    "out_of_capacity": 507,
    "claim_capacity": 507,
    "range_full": 507,
}
OURS = {
    "address_taken": 409,
    "ambiguous_name": 409,
    "name_taken": 409,
    "changed_meanwhile": 409,
    "constraints_broken": 409,
    "instance_protected": 409,
    "lease_lost": 409,
    "other_release": 409,
    "method_not_allowed": 405,
    "request_timeout": 408,
    "headers_too_large": 431,
    "body_too_large": 413,
    "internal_error": 500,
    "broken_promise": 500,
    "overloaded": 503,
    "provider_unavailable": 503,
    "queue_unavailable": 503,
    "strategy_unavailable": 503,
    "worker_unavailable": 503,
}


def test_every_code_has_specified_status() -> None:
    assert {code: status for code, (status, _) in CODES.items()} == STATUSES | OURS


@pytest.mark.parametrize("code", CODES)
def test_every_problem_has_standard_members(code: str) -> None:
    answer = problem(code, "a sentence")

    document = json.loads(bytes(answer.body))
    assert answer.media_type == MEDIA_TYPE
    assert answer.status_code == document["status"] == CODES[code][0]
    assert (document["type"], document["code"], document["detail"]) == (
        f"urn:fleet:problem:{code}",
        code,
        "a sentence",
    )
    assert document["title"]


@pytest.mark.parametrize("transient", [True, False])
def test_only_transient_refusal_has_retry_after(transient: bool) -> None:
    answer = problem("out_of_capacity", "0 of 3 nodes fit", transient=transient, stage="sufficient_idle_cpu")

    assert answer.headers.get("retry-after") == ("15" if transient else None)
    assert json.loads(bytes(answer.body))["stage"] == "sufficient_idle_cpu"


@pytest.mark.parametrize("code", ["placement_busy", "claim_not_ready", "claim_conflict", "database_unavailable"])
def test_brief_failures_retry_after_one_second(code: str) -> None:
    assert problem(code, "x").headers["retry-after"] == "1"


def test_401_says_how_to_authenticate() -> None:
    assert problem("unauthenticated", "x").headers["www-authenticate"] == "Bearer"


def test_every_model_error_has_status() -> None:
    def below(kind: type[errors.FleetError]) -> set[type[errors.FleetError]]:
        return {kind}.union(*(below(child) for child in kind.__subclasses__()))

    # Driver and worker errors never reach an API caller. Whether they are defined here depends on earlier imports.
    for kind in below(errors.FleetError):
        is_of_model = kind.__module__.startswith("fleet.model")
        assert kind.code in CODES or kind.__module__ == driver_errors.__name__ or not is_of_model, kind


def test_request_in_progress_is_retryable_conflict() -> None:
    answer = of_error(errors.RequestInProgress("the first one still runs"))

    assert (answer.status_code, answer.headers["retry-after"]) == (409, "1")
    assert "retry-after" not in of_error(errors.Conflict("it is deleting")).headers


def test_figures_are_top_level_members() -> None:
    answer = of_error(errors.Conflict("node n1 holds 2 instances", state="active", instances=2))

    document = json.loads(bytes(answer.body))
    assert (document["state"], document["instances"]) == ("active", 2)


@pytest.mark.parametrize(
    "error",
    [
        database_unavailable(RuntimeError("can't connect to 'sf'@'db.internal'")),
        queue_unavailable(RuntimeError("Error 111 connecting to db.internal:6379")),
    ],
)
def test_problem_hides_server_addresses(error: errors.Unavailable) -> None:
    document = json.loads(bytes(of_error(error).body))

    assert "db.internal" in error.detail
    assert "db.internal" not in json.dumps(document)
    assert "did not answer; " in document["detail"]
