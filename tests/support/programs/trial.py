"""`fleet run` with its two real hosts, driven by the command line and by SSH."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from fleet.trial.control_plane import command_path
from tests.servers import wait_until
from tests.support.guests.ssh_guest import SshGuest, new_key

SECONDS_MAX = 300


class Trial:
    def __init__(self, folder: Path) -> None:
        self.state = folder / "var"
        self.key = folder / "key" if self.state.exists() else new_key(folder)

    @property
    def url(self) -> str:
        (url,) = re.findall(r"FLEET_URL=(.+)", (self.state / "env.sh").read_text())
        return url

    def fleet(self, words: str, exit_code: int = 0):
        script = f'. "$0"/env.sh; fleet --json {words}'
        done = subprocess.run(["sh", "-c", script, self.state], capture_output=True, text=True, check=False)
        assert done.returncode == exit_code, done.stdout + done.stderr
        return json.loads(done.stdout) if done.stdout else None

    def create(self, name: str, options: str) -> SshGuest:
        self.fleet(
            f"instance create {name} --image tiny --memory 128M --disk 1G --ssh-key {self.key}.pub {options} --wait"
        )
        return self.guest(name)

    def guest(self, name: str) -> SshGuest:
        return SshGuest(lambda: self.fleet(f"instance show {name}"), self.key)


@contextmanager
def running_trial(folder: Path, *options: str) -> Iterator[Trial]:
    trial = Trial(folder)
    ready = trial.state / "env.sh"
    ready.unlink(missing_ok=True)
    log = folder / "run.log"
    command = [command_path("fleet"), "run", *options, "--port", "0", "--state", str(trial.state)]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as cluster:
        try:
            wait_until(lambda: ready.exists() or cluster.poll() is not None, seconds=SECONDS_MAX, what="the start")
            assert cluster.poll() is None, log.read_text()
            trial.fleet("ctl set-config SCHEDULER_TARGET_LOAD 0")  # the hosts report the load of this machine
            # A test that switches a host off decides itself what follows.
            for setting in ("AUTO_EVACUATE false", "AUTO_RETURN false", "RECOVERY_PACE normal"):
                trial.fleet(f"ctl set-config {setting}")
            yield trial
        finally:
            cluster.terminate()
