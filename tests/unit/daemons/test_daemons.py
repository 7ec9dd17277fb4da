"""Command-line options of `sf-worker`."""

from __future__ import annotations

import subprocess
import sys

import pytest

from daemons import worker


@pytest.mark.parametrize("seconds", ["0", "0.99", "-1", "nan", "inf", "3601", "x", ""])
def test_invalid_lease_duration_is_refused(capsys: pytest.CaptureFixture[str], seconds: str) -> None:
    with pytest.raises(SystemExit) as ended:
        worker.main([f"--lease-seconds={seconds}", "--check"])

    assert ended.value.code == 2
    assert "--lease-seconds" in capsys.readouterr().err


def test_api_starts_without_libraries_that_few_requests_need() -> None:
    code = """
import sys, daemons.api
daemons.api._import_application()
import fastapi, pydantic, redis, fleet.api.server
from fleet.services.access.failed_logins import FailedLogins
FailedLogins(redis.Redis(), print, float)
assert not fastapi.openapi.models.OpenAPI.__pydantic_complete__
assert "defer_build" not in pydantic.BaseModel.model_config
print(*sys.modules)
"""
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()

    assert {"alembic", "fleet.measure", "pycdlib", "rich", "typer", "yaml"}.isdisjoint(imported)
    assert {"pydantic.v1", "valkey", "fleet.hypervisor.libvirt.connection", "fleet.simulation"}.isdisjoint(imported)


def test_daemons_do_not_import_unused_libraries() -> None:
    code = "import sys, daemons.worker, daemons.resources, daemons.reconciler; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()

    assert {"alembic", "fastapi", "pycdlib", "rich", "typer"}.isdisjoint(imported)
