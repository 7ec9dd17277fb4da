"""The playbooks' checks before a rollback: the tasks' own commands and conditions, without a host."""

import json
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest
import yaml
from jinja2.sandbox import SandboxedEnvironment

from tests.deploy.rendering import inventory
from tests.deploy.roots import playbook

TASKS = Path(__file__).parents[2] / "deploy/ansible/roles/sf/tasks/check_rollback.yml"


def refuses(register: str, file: Path, formats: list[str]) -> bool:
    """Run the task with this `register` on `file`, instead of the installed file."""
    (task,) = (task for task in yaml.safe_load(TASKS.read_text()) if task.get("register") == register)
    *command, _installed_file = task["ansible.builtin.command"]["argv"]
    fails = SandboxedEnvironment().compile_expression(f"({task['when']}) and ({task['failed_when']})")
    status = subprocess.run([*command, file], check=False).returncode
    return fails({"sf_formats": formats, register: {"rc": status}})


@pytest.mark.parametrize(
    ("options", "earlier", "is_refused"),
    [
        ({"plug": "1,2"}, "r0022", True),
        ({"port": "1,2"}, "r0022", True),
        ({"plug": "1;2", "plug_separator": ";"}, "r0022", True),
        ({"plug": "1", "username": "a,b"}, "r0022", False),
        ({"plug": "1,2"}, "r0023", False),
    ],
)
def test_list_of_plugs_needs_a_release_that_switches_each(options, earlier, is_refused, tmp_path):
    file = tmp_path / "fence.json"
    file.write_text(json.dumps({"nodes": {"n1": {"agent": "fence_apc", "options": options}}}, indent=4))

    assert refuses("sf_plug_lists", file, ["r0023", earlier]) is is_refused


@pytest.mark.parametrize(
    ("register", "content"),
    [("sf_heartbeats", "FLEET_NOTIFY_HEARTBEAT_URL='https://example.org/'\n"), ("sf_voters", "192.0.2.1:3306\n")],
)
def test_heartbeat_and_start_by_vote_need_a_release_after_0_4_0(register, content, tmp_path):
    file = tmp_path / "file"
    assert not refuses(register, file, ["r0035", "r0027"])

    file.write_text(content)
    assert refuses(register, file, ["r0035", "r0027"])
    assert not refuses(register, file, ["r0035", "r0035"])


@pytest.mark.system
def test_wheel_is_checked_only_if_the_host_has_a_newer_release(tmp_path):
    wheel = tmp_path / "older.whl"
    with zipfile.ZipFile(wheel, "w") as files:
        files.writestr("fleet/ledger/migrations/versions/r0022_last.py", "")
    preflight = yaml.safe_load(TASKS.with_name("preflight.yml").read_text())
    tasks = [task for task in preflight if task.get("ansible.builtin.include_tasks") == TASKS.name]
    shutil.copy(TASKS, tmp_path)
    values = {"sf_fleet_wheel": str(wheel), "sf_ctl": ["sh", "-c", 'echo "refused $1"; exit 1']}
    play = {"hosts": "all", "gather_facts": False, "roles": ["sf_defaults"], "vars": values, "tasks": tasks}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))
    newer = {"sf_found": {"stdout": "/etc/sf/config\nr0022_last.py\nr0027_tenants.py\nvenv"}}
    others = [{"sf_found": {"stdout": found}} for found in ("", "r0017_last.py", "r0022_last.py")]
    cases = [newer, newer | {"sf_check_rollback": False}, *others]

    done = playbook(tmp_path / "play.yml", inventory(tmp_path, cases, ["control"], ansible_connection="local"))

    assert "refused r0022" in done.output
    assert [done.counts(f"host-{number}")["failed"] for number in range(len(cases))] == [1, 0, 0, 0, 0]
