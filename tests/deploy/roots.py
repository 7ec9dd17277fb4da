"""Paths, the cache folder and Ansible runs for the deploy tests."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.provision import cannot_run

REPOSITORY = Path(__file__).resolve().parents[2]
PLAYBOOKS = REPOSITORY / "deploy" / "ansible"
CALLBACKS = Path(__file__).parent / "callback"
RUN_SECONDS = 600


def tool(name: str) -> str:
    """Return the path of a development tool installed beside this Python."""
    path = Path(sys.executable).parent / name
    if not path.exists():
        cannot_run(f"{path} is not there; ./dev install brings it")
    return str(path)


def cache(kind: str) -> Path:
    """Return a folder in the user's cache, creating it if needed."""
    folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "sf-fleet" / kind
    folder.mkdir(parents=True, exist_ok=True)
    return folder


@dataclass(frozen=True)
class Run:
    """The result of one `ansible-playbook` run."""

    returncode: int
    output: str

    def counts(self, host: str) -> dict[str, int]:
        """The recap line of a host: ok, changed, unreachable, failed, skipped, rescued, ignored."""
        lines = [line for line in self.output.splitlines() if line.startswith(host) and "ok=" in line]
        assert len(lines) == 1, self.output
        return {name: int(count) for name, count in (pair.split("=") for pair in lines[0].split(":")[1].split())}


def ansible_environment() -> dict[str, str]:
    """Return an environment without the user's Ansible configuration and without colours."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("ANSIBLE_")}
    return kept | {
        "ANSIBLE_CONFIG": str(PLAYBOOKS / "ansible.cfg"),
        "ANSIBLE_CONNECTION_PLUGINS": str(Path(__file__).parent / "connection"),
        "ANSIBLE_CALLBACK_PLUGINS": str(CALLBACKS),
        "ANSIBLE_NOCOLOR": "1",
        "ANSIBLE_FORCE_COLOR": "0",
        "ANSIBLE_RETRY_FILES_ENABLED": "0",
        "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
        "LC_ALL": "C.UTF-8",
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
    }


def playbook(book: Path, inventory: Path, *arguments: str) -> Run:
    command = [tool("ansible-playbook"), "-i", str(inventory), str(book), *arguments]
    done = subprocess.run(
        command,
        cwd=PLAYBOOKS,
        env=ansible_environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=RUN_SECONDS,
        check=False,
    )
    return Run(done.returncode, done.stdout + done.stderr)
