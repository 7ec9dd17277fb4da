"""What the daemons check and import at their start."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from daemons import reconciler


def test_api_starts_without_libraries_that_few_requests_need() -> None:
    code = """
import sys, daemons.api
daemons.api._import_application()
import fastapi, pydantic, fleet.api.server
assert not fastapi.openapi.models.OpenAPI.__pydantic_complete__
assert "defer_build" not in pydantic.BaseModel.model_config
print(*sys.modules)
"""
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()

    assert {"alembic", "fleet.measure", "pycdlib", "rich", "typer", "yaml"}.isdisjoint(imported)
    assert {"pydantic.v1", "fleet.hypervisor.libvirt.connection", "fleet.simulation"}.isdisjoint(imported)


def test_daemons_do_not_import_unused_libraries() -> None:
    code = "import sys, daemons.worker, daemons.resources, daemons.reconciler; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()

    assert {"alembic", "argon2", "fastapi", "jwt", "pycdlib", "rich", "typer"}.isdisjoint(imported)


def test_worker_does_not_import_the_meters_of_a_sample() -> None:
    code = "import sys, daemons.worker; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()

    assert "fleet.measure.sample" not in imported


def test_api_counts_failed_logins_without_a_second_client_of_redis(tmp_path: Path) -> None:
    code = """
import sys, daemons.api
from fleet.ledger.db.database import Database
daemons.api._failed_logins(f"unix://{sys.argv[1]}/redis", Database(f"sqlite:///{sys.argv[1]}/db"))
assert "valkey" not in sys.modules
"""

    subprocess.run([sys.executable, "-c", code, tmp_path], timeout=120, check=True)


@pytest.mark.parametrize("name", ["api", "reconciler", "resources", "worker"])
def test_garbage_is_collected_again_after_the_imports(name: str) -> None:
    code = f"import gc, daemons.{name}; assert gc.isenabled()"

    subprocess.run([sys.executable, "-c", code], timeout=120, check=True)


@pytest.mark.parametrize(("option", "code"), [("password", 0), ("pasword", 2)])
def test_check_validates_redis_options(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str, code: int
) -> None:
    config = tmp_path / "config"
    config.write_text(f"DATABASE_URL=sqlite:///{tmp_path}/db\nREDIS_URL=unix://{tmp_path}/redis?{option}=hunter2\n")
    config.chmod(0o600)

    assert reconciler.main(["--check", "--config", str(config)], {}) == code
    errors = capsys.readouterr().err
    assert ("REDIS_URL" in errors) is bool(code)
    assert "hunter2" not in errors
