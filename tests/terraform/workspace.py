"""A folder in which OpenTofu runs offline, with its own home and the provider installed in it."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from fleet.terraform import installation
from tests.provision import OPENTOFU, required
from tests.support.rigs.rig import WAIT_SECONDS_MAX

CRASH_WORDS = ("Traceback", "internal error", "Plugin did not respond", "Plugin error", "bug in the provider")


@dataclass
class Run:
    code: int
    output: str

    @property
    def words(self) -> str:
        """The output without the line breaks that OpenTofu adds."""
        return " ".join(self.output.split())


class Workspace:
    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self.program = required(OPENTOFU).path
        self.folder = folder / "work"
        self.folder.mkdir()
        plugins = folder / "plugins"
        installation.install(plugins)
        # Without a `direct` block, no registry is asked.
        settings = folder / "tofurc"
        settings.write_text(f'provider_installation {{\n  filesystem_mirror {{ path = "{plugins}" }}\n}}\n')
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("TF_", "XDG_"))}
        own = {"HOME": str(folder), "TF_CLI_CONFIG_FILE": str(settings), "TF_CLI_ARGS": "-no-color", "TF_INPUT": "0"}
        self.environment = inherited | own | dict(environment)
        (self.folder / "versions.tf").write_text(installation.REQUIRED_PROVIDERS)
        self.succeed("init")

    def write(self, configuration: str) -> None:
        (self.folder / "main.tf").write_text(configuration)

    def edit(self, old: str, new: str) -> None:
        configuration = (self.folder / "main.tf").read_text()
        assert old in configuration
        self.write(configuration.replace(old, new))

    @contextmanager
    def started(self, *words: str, **environment: str) -> Iterator[subprocess.Popen[str]]:
        """Start OpenTofu in a process group of its own, as a shell does."""
        with subprocess.Popen(
            [self.program, *words],
            cwd=self.folder,
            env=self.environment | environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, *words: str, **environment: str) -> Run:
        with self.started(*words, **environment) as process:
            return ended(process)

    def succeed(self, *words: str) -> Run:
        run = self.run(*words)
        assert run.code == 0, run.output
        return run

    def fail(self, *words: str, **environment: str) -> Run:
        run = self.run(*words, **environment)
        assert run.code == 1, run.output
        return run

    def changes(self, *words: str) -> dict[str, str]:
        """Run `plan` or `apply`, and return the planned action of each resource that has one."""
        lines = map(json.loads, self.succeed(*words, "-json").output.splitlines())
        changes = [line["change"] for line in lines if line["type"] == "planned_change"]
        return {change["resource"]["addr"]: change["action"] for change in changes}

    def apply(self) -> dict[str, str]:
        return self.changes("apply", "-auto-approve")

    def assert_no_change(self) -> Run:
        return self.succeed("plan", "-detailed-exitcode")

    def stored(self, name: str) -> dict[str, Any]:
        """Return the state's entry for the first object of the resource with this name."""
        resources = json.loads((self.folder / "terraform.tfstate").read_text())["resources"]
        return next(resource["instances"][0] for resource in resources if resource["name"] == name)

    def uuid(self, name: str) -> str:
        return self.stored(name)["attributes"]["id"]


@contextmanager
def standing_provider(access: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yield the variable that makes OpenTofu use a running provider."""
    with tempfile.TemporaryDirectory() as folder:
        socket_path = f"{folder}/socket"
        command = [sys.executable, "-m", "tests.terraform.standing_provider", socket_path]
        environment = {**os.environ, **access}
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as process:
            assert process.stdout.readline() == b"ready\n"
            address = {"Network": "unix", "String": socket_path}
            plugin = {"Protocol": "grpc", "ProtocolVersion": 6, "Pid": process.pid, "Test": True, "Addr": address}
            yield {"TF_REATTACH_PROVIDERS": json.dumps({installation.SOURCE: plugin})}


def ended(process: subprocess.Popen[str]) -> Run:
    output, _ = process.communicate(timeout=WAIT_SECONDS_MAX)
    assert not [word for word in CRASH_WORDS if word in output], output
    return Run(process.returncode, output)


def has_ended(process: psutil.Process) -> bool:
    """An orphan stays a zombie in a container without an init."""
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True
