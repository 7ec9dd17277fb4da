"""`openapi-python-client` makes a usable client of the API's own document."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.api.served import Served, clean_environment
from tests.support.programs import outside_tools

pytestmark = pytest.mark.system

USER = Path(__file__).with_name("generated_client_user.py")
SECONDS_MAX = 200


@pytest.fixture
def served(tmp_path: Path, redis_url: str) -> Iterator[Served]:
    with Served(tmp_path, f"sqlite:///{tmp_path}/ledger.db", redis_url, workers=1) as running:
        yield running


def run(*command: str | Path, folder: Path) -> str:
    environment = clean_environment() | {"PYTHONPATH": str(folder), "NO_PROXY": "127.0.0.1"}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=SECONDS_MAX, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_client_is_generated_without_warnings_and_works(served: Served, tmp_path: Path) -> None:
    tools = outside_tools.bin_folder("openapi-python-client")
    with served.client() as client:
        (tmp_path / "openapi.json").write_bytes(client.get("/openapi.json").content)
    (tmp_path / "generator.yaml").write_text("post_hooks: []\n")  # they only format the code
    options = ("--path", "openapi.json", "--config", "generator.yaml", "--meta", "none", "--fail-on-warning")
    node = "n1"
    served.node(node, labels={"only": node})

    run(tools / "openapi-python-client", "generate", *options, folder=tmp_path)
    read = run(tools / "python", USER, served.url, served.admin_key, node, folder=tmp_path).split()

    assert {"node_list", "operation_list", "decision_list", "cluster_resources", "cluster_events"} <= set(read)
    assert [model.name for model in tmp_path.glob("fleet_client/models/*_type_[0-9]*")] == []
