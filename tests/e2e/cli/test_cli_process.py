"""The CLI beside other processes: waiting for a worker, pipes and shell completion."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.queue.connection import connect
from fleet.queue.jobs import WakeUp, WakeUps
from tests.servers import wait_until
from tests.support.api import cli_setup
from tests.support.api.cli_setup import created
from tests.support.api.served import Ended, Names, Served, clean_environment

room = cli_setup.room


@pytest.fixture
def process_environment(served: Served, tmp_path: Path) -> dict[str, str]:
    own = {"FLEET_URL": served.url, "FLEET_KEY_FILE": str(served.key_file), "XDG_CACHE_HOME": str(tmp_path)}
    return {**clean_environment(), **own}


def wake(served: Served, operation: str) -> None:
    """Resend late or lost wake-ups, since no reconciler runs here, so that a one-shot worker finds them."""
    database, client = Database(served.database_url), connect(served.redis_url, blocking=True)
    found = operations.get(database, operation)
    assert found is not None
    assert found.node_id is not None
    WakeUps(client).put_missing([WakeUp(operation, found.node_id)])
    client.close()
    database.close()


@pytest.mark.system
def test_wait_follows_instance_until_it_runs(
    served: Served, process_environment: dict[str, str], tmp_path: Path, new_name: Names
) -> None:
    name, home = new_name("waited"), new_name("waits")
    served.node(home, labels={"waits": home})
    words = ["instance", "create", name, "--cpus", "1", "--memory", "64", "--label", f"waits={home}"]
    words += ["--wait", "--wait-seconds", "120", "--json"]
    with subprocess.Popen(
        [sys.executable, "-m", "fleet.cli.app", *words], stdout=subprocess.PIPE, env=process_environment, text=True
    ) as waiting:
        with served.admin() as admin:
            wait_until(
                lambda: bool(admin.get(f"/instances?name={name}").json()["items"]), seconds=60, what="it is placed"
            )
            (instance,) = admin.get(f"/instances?name={name}").json()["items"]
            (operation,) = admin.get(f"/operations?instance={instance['uuid']}").json()["items"]
            # The preflight redirects the create, and the command must print the final node.
            served.node(f"{home}-2", labels={"waits": home})
            assert admin.post(f"/nodes/{home}/cordon").status_code == 200
        assert waiting.poll() is None
        worker = [sys.executable, "-m", "daemons.worker", "--config", str(served.config), "--all-simulated", "--once"]
        environment = {**process_environment, "FLEET_INSTANCES_PATH": str(tmp_path), "FLEET_BLOBS_PATH": str(tmp_path)}
        for _ in range(2):
            wake(served, operation["uuid"])
            subprocess.run(worker, env=environment, timeout=120, check=True, capture_output=True)
        out, _ = waiting.communicate(timeout=60)

    assert waiting.returncode == 0
    assert (json.loads(out)["state"], json.loads(out)["node"]) == ("running", f"{home}-2")


def test_wait_times_out(fleet: Callable[..., Ended]) -> None:
    words = ("--cpus", "1", "--memory", "64", "--wait", "--wait-seconds", "1")

    ended = fleet("instance", "create", "never", *words)

    assert ended.code == 1
    assert "is not done after 1s" in ended.err


def test_closed_output_pipe_is_not_error(process_environment: dict[str, str]) -> None:
    read, write = os.pipe()
    with subprocess.Popen(
        [sys.executable, "-m", "fleet.cli.app", "ctl", "--help"],
        stdout=write,
        stderr=subprocess.PIPE,
        env=process_environment,
    ) as command:
        os.close(read)
        os.close(write)
        _, err = command.communicate(timeout=60)

    assert b"Traceback" not in err


def test_completion_lists_names_without_heavy_imports(fleet, process_environment, new_name) -> None:
    name = new_name("vm")
    created(fleet, name=name)
    expected = {
        "inst": "instance",
        "host show cl": "cli",
        "explain --memory 4 --node cl": "cli",
        f"instance --json delete other {name[:-1]}": name,
        "instance create --strategy lo": "load-aware",
        "instance list --state ru": "running",
        "operation list --state f": "failed",
    }
    program = """
import os, sys
from fleet.cli.completion import candidates
from fleet.cli.app import run
candidates.TIMEOUT_SECONDS = 60
for words in sys.argv[1:]:
    os.environ.update(_FLEET_COMPLETE="complete_bash", COMP_WORDS="fleet " + words, COMP_CWORD=str(len(words.split())))
    run([])
    print("---")
assert not {"pydantic", "numpy", "sqlalchemy", "yaml", "rich.console", "fleet.client.records"} & sys.modules.keys()
"""
    command = [sys.executable, "-c", program, *expected]

    done = subprocess.run(command, env=process_environment, capture_output=True, text=True, timeout=120, check=False)

    assert (done.returncode, done.stderr) == (0, "")
    for word, offered in zip(expected.values(), done.stdout.split("---")[:-1], strict=True):
        assert word in offered.split()


@pytest.mark.parametrize(
    ("line", "command_module", "unused"),
    [
        ("instance list", "instance_reading", {"fleet.cli.instances.instance_text", "rich.console"}),
        ("instance list --json", "instance_reading", {"fleet.cli.instances.instance_text", "rich.console"}),
        ("operation list --csv", "operation", {"rich.console"}),
    ],
)
def test_command_imports_only_what_it_needs(
    process_environment: dict[str, str], line: str, command_module: str, unused: set[str]
) -> None:
    program = """
import sys
from fleet.cli.app import run
assert run(sys.argv[1:]) == 0
print(*sys.modules, file=sys.stderr)
"""
    command = [sys.executable, "-c", program, *line.split()]

    done = subprocess.run(command, env=process_environment, capture_output=True, text=True, timeout=120, check=True)

    imported = set(done.stderr.split())
    commands = {name for name in imported if name.startswith("fleet.cli.commands.")}
    assert commands == {f"fleet.cli.commands.{command_module}"}
    assert imported & {*unused, "fleet.client.records", "fleet.model.request", "numpy", "sqlalchemy", "yaml"} == set()
