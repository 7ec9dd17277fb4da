"""An operator's home folder, with fleet installed from a wheel, and terminals in it. Nothing needs a network."""

import shlex
import shutil
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.deploy.images import PIP, build_wheel, run
from tests.manual.pages import Block
from tests.servers import wait_until

START_SECONDS_MAX = 600
COMMAND_SECONDS_MAX = 600
STOP_SECONDS_MAX = 90
SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin:/usr/sbin"


def install_wheel(folder: Path) -> None:
    """Stand in for `pip install '.[…]'`: the wheel is installed, and its dependencies are those of the tests."""
    venv.create(folder, symlinks=True)
    python = folder / "bin/python"
    run(*PIP, "--python", python, "install", "--no-deps", "--no-index", "--no-compile", build_wheel(folder))
    # Python reads no .pth file in a folder that another one names, so the editable install stays out of reach.
    (packages,) = folder.glob("lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    for name in ("ansible", "ansible-playbook"):
        _, _, script = Path(sys.executable).with_name(name).read_text().partition("\n")
        _write_program(folder / "bin" / name, f"#!{python}\n{script}")


def create_ssh_key(home: Path, programs: Path) -> None:
    """OpenSSH ignores $HOME, so a wrapper keeps it out of the real home folder."""
    folder = home / ".ssh"
    folder.mkdir()
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "id_ed25519")
    (folder / "config").write_text(f"IdentityFile {folder}/id_ed25519\nUserKnownHostsFile {folder}/known_hosts\n")
    ssh = shlex.join([str(shutil.which("ssh")), "-F", str(folder / "config")])
    _write_program(programs / "ssh", f'#!/bin/sh\nexec {ssh} "$@"\n')


def _write_program(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(0o755)


@contextmanager
def running_trial(fleet: Path, home: Path, environment: Mapping[str, str]) -> Iterator[None]:
    log = home / "fleet-run.log"
    with log.open("w") as output:
        command = [fleet, "run", "--port", "0"]
        process = subprocess.Popen(command, cwd=home, env=environment, stdout=output, stderr=subprocess.STDOUT)

    def has_started_or_failed() -> bool:
        return process.poll() is not None or "Ctrl-C stops everything" in log.read_text()

    try:
        wait_until(has_started_or_failed, seconds=START_SECONDS_MAX, what="the start of the trial")
        assert process.poll() is None, log.read_text()
        yield
    finally:
        process.terminate()
        process.wait(STOP_SECONDS_MAX)


class Terminal:
    """Keeps its folder and its exported variables from one command to the next. No output may show the key."""

    def __init__(self, home: Path, environment: Mapping[str, str]) -> None:
        self.environment = {**environment, "PWD": str(home)}
        self._saved = home / "environment"
        self._key = (home / "var/admin.key").read_text().strip()

    @property
    def folder(self) -> Path:
        return Path(self.environment["PWD"])

    def follow(self, blocks: Iterable[Block]) -> str:
        """Write the files and type the commands, except those that download. Return what they print."""
        printed = ""
        for block in blocks:
            if block.file_name is not None:
                (self.folder / block.file_name).write_text(block.code)
            else:
                assert block.language == "sh", block
                printed += self.type("\n".join(line for line in block.code.splitlines() if "pip install" not in line))
        return printed

    def type(self, commands: str) -> str:
        script = f"{commands}\nenv -0 > {shlex.quote(str(self._saved))}"
        done = subprocess.run(
            ["bash", "-e", "-o", "pipefail", "-c", script],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )
        assert done.returncode == 0, f"{commands}\n{done.stdout}"
        assert self._key not in done.stdout
        assert "Traceback" not in done.stdout, done.stdout
        self.environment = dict(entry.split("=", 1) for entry in self._saved.read_text().split("\0")[:-1])
        return done.stdout
