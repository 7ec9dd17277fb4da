"""`fleet run --shared-storage` with its two real hosts, driven by the command line and by SSH."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from fleet.trial.control_plane import command_path
from tests.provision import SSH, required
from tests.servers import wait_until

SECONDS_MAX = 300
SSH_OPTIONS = ("-oBatchMode=yes", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oConnectTimeout=60")


class Trial:
    def __init__(self, folder: Path) -> None:
        self.state = folder / "var"
        self.key = folder / "key"

    def fleet(self, words: str):
        script = f'. "$0"/env.sh; fleet --json {words}'
        done = subprocess.run(["sh", "-c", script, self.state], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def create(self, name: str, options: str) -> "TrialGuest":
        self.fleet(
            f"instance create {name} --image tiny --memory 128M --disk 1G --ssh-key {self.key}.pub {options} --wait"
        )
        return TrialGuest(self, name)


class TrialGuest:
    def __init__(self, trial: Trial, name: str) -> None:
        self._trial = trial
        self.name = name
        self.uuid = self.shown()["uuid"]
        self.connect()

    def shown(self):
        return self._trial.fleet(f"instance show {self.name}")

    def connect(self) -> None:
        """Wait until the guest answers. Its port is new after each start and each move."""

        def answers() -> bool:
            self._host, _, self._port = self.shown().get("ports", {}).get("22", "").partition(":")
            return bool(self._port) and self._ssh("hostname").stdout.strip() == self.name

        wait_until(answers, seconds=SECONDS_MAX, what=f"{self.name} answers")

    def run(self, script: str) -> str:
        done = self._ssh(script)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def _ssh(self, script: str) -> subprocess.CompletedProcess[str]:
        login = [required(SSH).path, "-F/dev/null", *SSH_OPTIONS, "-i", self._trial.key, "-p", self._port]
        return subprocess.run([*login, f"root@{self._host}", script], capture_output=True, text=True, check=False)


@contextmanager
def shared_storage_trial(folder: Path) -> Iterator[Trial]:
    trial = Trial(folder)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", trial.key], check=True)
    log = folder / "run.log"
    command = [command_path("fleet"), "run", "--shared-storage", "--port", "0", "--state", str(trial.state)]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as cluster:
        try:
            ready = trial.state / "env.sh"
            wait_until(lambda: ready.exists() or cluster.poll() is not None, seconds=SECONDS_MAX, what="the start")
            assert cluster.poll() is None, log.read_text()
            trial.fleet("ctl set-config SCHEDULER_TARGET_LOAD 0")  # the hosts report the load of this machine
            yield trial
        finally:
            cluster.terminate()
