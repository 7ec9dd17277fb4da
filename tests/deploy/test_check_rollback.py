"""The rollback's check for lists of plugs: the task's own command and conditions, without a host."""

import json
import subprocess
from pathlib import Path

import pytest
import yaml
from jinja2.sandbox import SandboxedEnvironment

TASKS = Path(__file__).parents[2] / "deploy/ansible/roles/sf/tasks/check_rollback.yml"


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
    (task,) = (task for task in yaml.safe_load(TASKS.read_text()) if task.get("register") == "sf_plug_lists")
    file = tmp_path / "fence.json"
    file.write_text(json.dumps({"nodes": {"n1": {"agent": "fence_apc", "options": options}}}, indent=4))
    *command, _installed_file = task["ansible.builtin.command"]["argv"]
    fails = SandboxedEnvironment().compile_expression(f"({task['when']}) and ({task['failed_when']})")

    status = subprocess.run([*command, file], check=False).returncode

    assert fails(sf_formats=["r0023", earlier], sf_plug_lists={"rc": status}) is is_refused
