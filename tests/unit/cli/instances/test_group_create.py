"""`fleet instance create --count`, and the same through the Python client."""

import json

import pytest

from fleet.cli.app import run
from fleet.client import Client, WaitFailed
from tests.support.api.scripted_api import DROPPED, scripted_api

CREATE = "instance create web --cpus 1 --memory 64M"
MEMBERS = [
    {"name": f"web-{nth}", "uuid": f"u{nth}", "node": f"n{nth}", "state": "creating", "operation_id": f"op{nth}"}
    for nth in (1, 2)
]
ADMITTED = (201, {"instances": MEMBERS, "tag": "group=web", "warnings": []}, {})
FAILED = (200, {"requested_kind": "create", "state": "failed", "error": "no kernel"}, {})
DONE = (200, {"requested_kind": "create", "state": "done"}, {})
IN_ERROR = (200, MEMBERS[0] | {"state": "error"}, {})
RUNNING = (200, MEMBERS[1] | {"state": "running"}, {})
TOO_MANY = (507, {"code": "out_of_capacity", "status": 507, "detail": "Only 1 of the 2", "transient": True}, {})


@pytest.fixture
def api(monkeypatch):
    with scripted_api() as api:
        monkeypatch.setenv("FLEET_KEY", "unused")
        monkeypatch.setenv("FLEET_URL", api.url)
        yield api


def test_command_names_the_member_that_fails_and_awaits_the_others(api, capsys):
    api.answers += [ADMITTED, FAILED, IN_ERROR, DONE, RUNNING]

    assert run(f"{CREATE} --count 2 --apart rack --wait".split()) == 1

    out, err = capsys.readouterr()
    assert json.loads(api.seen[0].body)["apart"] == "rack"
    assert "web-1 u1 error n1 web-2 u2 running n2" in " ".join(out.split())
    assert "not ready: web-1; 1 of 2 are running" in err
    assert "create of instance web-1 failed: no kernel" in err


@pytest.mark.parametrize(("flags", "code"), [("--dry-run", 0), ("--dry-run --exit-code", 1), ("", 1)])
def test_refusal_is_a_result_only_in_a_dry_run(api, capsys, flags, code):
    api.answers.append(TOO_MANY)

    assert run(f"{CREATE} --count 2 {flags}".split()) == code
    assert "Only 1 of the 2" in "".join(capsys.readouterr())


def test_apart_needs_a_count(api):
    assert run(f"{CREATE} --apart node".split()) == 2
    assert not api.seen


def test_client_repeats_a_lost_request_with_its_key_and_names_the_failed_member(api):
    api.answers += [DROPPED, ADMITTED, FAILED, DONE, RUNNING]
    with Client(api.url, "system", "unused", sleep=lambda _seconds: None) as client:
        group = client.instances.create_group("web", 2, apart="node", cpus=1, memory_mb=64)
        with pytest.raises(WaitFailed, match="not ready: web-1; 1 of 2 are running") as failure:
            group.wait()

    assert api.seen[0].headers["Idempotency-Key"] == api.seen[1].headers["Idempotency-Key"]
    assert list(failure.value.last) == ["web-1"]
