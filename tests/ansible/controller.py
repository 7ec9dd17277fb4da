"""An Ansible controller in a temporary home folder, with the collection as `fleet ansible install` leaves it."""

import json
import os
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.deploy.roots import CALLBACKS

COMMAND_SECONDS_MAX = 240


@dataclass
class Played:
    output: str
    by_task: dict[str, list[dict]]

    def __getitem__(self, task: str) -> dict:
        (result,) = self.by_task[task]
        return result

    def outcomes(self) -> dict[str, str]:
        """Return `ok`, `changed` or `failed` for each task of a play with one host."""
        return {task: _outcome(self[task]) for task in self.by_task}

    def failures(self) -> str:
        failed = ((task, result) for task, results in self.by_task.items() for result in results if result["failed"])
        return "\n".join(f"{task}: {result['msg']}" for task, result in failed)


def _outcome(result: dict) -> str:
    if result["failed"]:
        return "failed"
    return "changed" if result["changed"] else "ok"


class Controller:
    def __init__(self, home: Path, **variables: str) -> None:
        self.home = home
        self.environment = {
            "HOME": str(home),
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPYCACHEPREFIX": sys.pycache_prefix or "",
            "LC_ALL": "C.UTF-8",
            "ANSIBLE_CALLBACK_PLUGINS": f"{Path(__file__).parent / 'callback'}{os.pathsep}{CALLBACKS}",
            "ANSIBLE_INVENTORY_UNPARSED_FAILED": "true",
            "TASK_RESULTS": str(home / "results.jsonl"),
            **variables,
        }

    def run(self, *command: str, code: int | None = 0, **variables: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            command,
            cwd=self.home,
            env=self.environment | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )
        assert "Traceback" not in done.stdout + done.stderr
        assert code in {None, done.returncode}, done.stdout + done.stderr
        return done

    def play(self, tasks: dict[str, dict], *arguments: str, inventory: str = "nowhere,", **keywords) -> Played:
        """Run the tasks, which are given by name. No host is reachable, because SSH is replaced with `false`."""
        named = [{"name": name, "ignore_errors": True, **task} for name, task in tasks.items()]
        play = {"hosts": "all", "gather_facts": False, "become": True, "tasks": named, **keywords}
        (self.home / "play.yml").write_text(yaml.safe_dump([play], sort_keys=False))
        results = Path(self.environment["TASK_RESULTS"])
        results.write_text("")
        command = ("ansible-playbook", "-i", inventory, "play.yml", "--diff", *arguments)
        done = self.run(*command, ANSIBLE_SSH_EXECUTABLE="false")
        by_task = defaultdict(list)
        for line in results.read_text().splitlines():
            task, result = json.loads(line)
            by_task[task].append(result)
        return Played(done.stdout + done.stderr, dict(by_task))


def task(module: str, *, check: bool = False, **options) -> dict:
    return {f"fleet.cloud.{module}": options, "check_mode": check}
