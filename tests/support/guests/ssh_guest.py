"""Runs scripts in a guest of the image `tiny`, through the port that its embedded host forwards."""

import subprocess
from collections.abc import Callable
from pathlib import Path

from tests.provision import SSH, required
from tests.servers import wait_until

SECONDS_MAX = 300
SSH_OPTIONS = ("-oBatchMode=yes", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oConnectTimeout=60")


def new_key(folder: Path) -> Path:
    key = folder / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    return key


class SshGuest:
    """`shown` returns the instance as the API shows it. With `multiplexed`, the scripts share a connection."""

    def __init__(self, shown: Callable[[], dict], key: Path, *, multiplexed: bool = False) -> None:
        instance = shown()
        self.name = instance["name"]
        self.uuid = instance["uuid"]
        self.shown = shown
        self._key = key
        self._options = list(SSH_OPTIONS)
        if multiplexed:  # under emulation, the key exchange costs more than most scripts
            self._options += ["-oControlMaster=auto", "-oControlPersist=60", f"-oControlPath={key.parent}/ssh-%p"]
        self.connect()

    def connect(self) -> None:
        """Wait until the guest answers. Its port is new after each start and each move."""

        def answers() -> bool:
            self._host, _, self._port = self.shown().get("ports", {}).get("22", "").partition(":")
            return bool(self._port) and self._ssh("hostname").stdout.strip() == self.name

        wait_until(answers, seconds=SECONDS_MAX, what=f"{self.name} answers", poll_seconds=0.5)

    def run(self, script: str) -> str:
        done = self._ssh(script)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def _ssh(self, script: str) -> subprocess.CompletedProcess[str]:
        login = [required(SSH).path, "-F/dev/null", *self._options, "-i", self._key, "-p", self._port]
        return subprocess.run([*login, f"root@{self._host}", script], capture_output=True, text=True, check=False)
