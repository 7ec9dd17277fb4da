"""Placement only: the caller creates the VM, and fleet only reserves and releases its capacity."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.api.served import As, Fleet, Names, Served, assert_problem, clean_environment

PAGE = Path(__file__).parents[3] / "docs/reference/external-instances.md"


@pytest.fixture
def shape(served: Served, new_name: Names) -> dict[str, Any]:
    """An external instance that fits only this test's node."""
    node = new_name("external")
    served.node(node)
    return {
        "name": "web",
        "cpus": 2,
        "memory_mb": 1024,
        "disk_gb": 5,
        "image": "made-elsewhere",
        "external": True,
        "placement": {"node": node},
    }


def held(admin: As, shape: dict[str, Any]) -> int:
    """Return the number of instances charged to the node."""
    found: int = admin.get("/admin/resources").json()["per_node"][shape["placement"]["node"]]["instances_committed"]
    return found


def test_external_instance_is_charged_from_create_to_delete(
    served: Served, admin: As, owner: As, shape: dict[str, Any], fleet: Fleet
) -> None:
    first = owner.post("/instances", shape, Idempotency_Key="one")
    again = owner.post("/instances", shape, Idempotency_Key="one")
    assert (first.status_code, first.json()) == (201, again.json())
    made = first.json()
    assert (made["operation_id"], made["state"], made["node"]) == (None, "running", shape["placement"]["node"])
    path = f"/instances/{made['uuid']}"
    assert owner.get(path).json()["external"] is True
    assert owner.get(f"/operations?instance={made['uuid']}").json()["items"] == []
    assert held(admin, shape) == 1

    for verb in ("start", "stop", "reboot", "migrate"):
        assert "external" in assert_problem(owner.post(f"{path}/{verb}"), 409, "conflict")["detail"]
    assert "external" in assert_problem(owner.get(f"{path}/console"), 409, "conflict")["detail"]

    deleted = owner.delete(path)
    assert (deleted.status_code, deleted.json()["state"], deleted.json()["operation_id"]) == (200, "deleted", None)
    assert_problem(owner.delete(path), 404, "not_found")
    assert held(admin, shape) == 0
    verified = fleet("ctl", "verify-ledger", "--json", "--config", str(served.config))
    assert (verified.code, verified.json["differences"]) == (0, [])


@pytest.mark.parametrize(
    "wrong",
    [{"external": "yes"}, {"user_data": "#cloud-config\n"}],
    ids=["no boolean", "for a guest of fleet"],
)
def test_wrong_external_request_is_refused(admin: As, owner: As, shape: dict[str, Any], wrong: dict[str, Any]) -> None:
    assert_problem(owner.post("/instances", {**shape, **wrong}), 400, "invalid_request", "external")
    assert held(admin, shape) == 0


@pytest.mark.parametrize("works", [True, False], ids=["made", "not made"])
def test_script_in_operator_docs_works(
    served: Served, fleet: Fleet, new_name: Names, tmp_path: Path, *, works: bool
) -> None:
    served.node(new_name("external"))
    found = re.search(r"```bash\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert found is not None
    stand_in = tmp_path / "ssh"
    stand_in.write_text(f'#!/bin/sh\necho "$@" > {tmp_path}/asked\nexit {0 if works else 1}\n')
    stand_in.chmod(0o700)
    name = new_name("web")
    programs = f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    given = {"FLEET_URL": served.url, "FLEET_KEY_FILE": str(served.key_file), "XDG_CACHE_HOME": str(tmp_path)}
    ended = subprocess.run(
        ["bash", "-c", found[1], "place-and-make", name, "1", "1G", "2G"],
        env={**clean_environment(), **given, "PATH": programs},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert ended.returncode == (0 if works else 1), ended.stderr
    node, tool, uuid, *sizes = (tmp_path / "asked").read_text().split()
    assert (tool, sizes) == ("make-machine", ["1", "1G", "2G"])
    shown = fleet("instance", "show", uuid, "--json").json
    assert (shown["name"], shown["node"], shown["external"]) == (name, node, True)
    assert shown["state"] == ("running" if works else "deleted")
