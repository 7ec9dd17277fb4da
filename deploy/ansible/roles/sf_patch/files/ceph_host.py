"""Prepares Ceph for the reboot of a host with OSDs or a monitor. It runs on the controller, which alone has the key.

Usage: ceph_host.py STEP, with the fields of `Settings` as JSON on the standard input.

| step    | does                                                                                   |
|---------|----------------------------------------------------------------------------------------|
| find    | prints the host's daemons                                                              |
| hold    | sets `noout` on its running OSDs; fails while they or its monitor are not ok to stop   |
| back    | fails while those OSDs are down, or its monitor is outside the quorum                  |
| release | clears the flags of this run; without a run, those of all runs                         |
| watch   | releases when the playbook has ended: Ansible runs no task after Ctrl-C or a lost host |

A note in Ceph's key-value store precedes each flag and outlasts it. So a flag without a note is the operator's.
"""

import configparser
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from typing import Any, NamedTuple

NOTES = "fleet/noout/"
COMMAND_SECONDS = 60
WATCH_CHECK_SECONDS = 60
RELEASE_ATTEMPTS = 10


class Settings(NamedTuple):
    keyring: str
    conf: str  # its text; empty for the controller's own file
    hostname: str
    addresses: list[str]
    playbook_pid: int | str  # Ansible before 2.19 makes it text
    run: str  # names the playbook's run and the host


class Refused(Exception):
    pass


class Ceph:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        keyring = configparser.ConfigParser(interpolation=None)
        # The parser's own errors would quote the key.
        with suppress(configparser.Error, UnicodeError):
            keyring.read(settings.keyring)
        if len(keyring.sections()) != 1:
            raise Refused(f"{settings.keyring} is not a readable keyring of one user")
        self._user = keyring.sections()[0]

    def run(self, *words: str) -> str:
        with tempfile.NamedTemporaryFile("w") as conf:
            conf.write(self._settings.conf + "\n")
            conf.flush()
            command = ["ceph", "--name", self._user, "--keyring", self._settings.keyring, "--format", "json"]
            if self._settings.conf:
                command += ["--conf", conf.name]
            try:
                done = subprocess.run(
                    [*command, *words], capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False
                )
            except FileNotFoundError:
                raise Refused("the machine that runs the playbook needs the command `ceph` (ceph-common)") from None
            except subprocess.TimeoutExpired:
                raise Refused(f"`ceph {' '.join(words)}` got no answer within {COMMAND_SECONDS} s") from None
        if done.returncode:
            raise Refused(f"`ceph {' '.join(words)}`: {done.stderr.strip()}")
        return done.stdout

    def ask(self, *words: str) -> Any:
        # Ceph 18 can print these bare words as a pool's score.
        return json.loads(self.run(*words).replace(":inf", ":null").replace(":-nan", ":null").replace(":nan", ":null"))

    def notes(self) -> dict[str, str]:
        """Return the run that has set each OSD's flag."""
        return {key.removeprefix(NOTES): run for key, run in self.ask("config-key", "dump", NOTES).items()}

    def osds(self) -> dict[str, list[str]]:
        """Return the states of the host's OSDs, such as `up` and `noout`."""
        hostnames = {osd["id"]: osd.get("hostname", "") for osd in self.ask("osd", "metadata")}
        return {
            f"osd.{osd['osd']}": osd["state"]
            for osd in self.ask("osd", "dump")["osds"]
            if self._is_here(hostnames.get(osd["osd"], ""), osd)
        }

    def monitors(self) -> dict[str, bool]:
        """Return whether each of the host's monitors is in the quorum."""
        hostnames = {monitor["name"]: monitor.get("hostname", "") for monitor in self.ask("mon", "metadata")}
        status = self.ask("quorum_status")
        return {
            monitor["name"]: monitor["name"] in status["quorum_names"]
            for monitor in status["monmap"]["mons"]
            if self._is_here(hostnames.get(monitor["name"], ""), monitor)
        }

    def _is_here(self, hostname: str, daemon: dict[str, Any]) -> bool:
        """A daemon in a container can lack either the host's name or its address."""
        addresses = {entry["addr"].rpartition(":")[0].strip("[]") for entry in daemon["public_addrs"]["addrvec"]}
        has_name = hostname.partition(".")[0] == self._settings.hostname.partition(".")[0]
        return has_name or not addresses.isdisjoint(self._settings.addresses)


def find(ceph: Ceph, _settings: Settings) -> None:
    monitors = [f"mon.{name}" for name in ceph.monitors()]
    sys.stdout.write(" ".join([*ceph.osds(), *monitors]))


def hold(ceph: Ceph, settings: Settings) -> None:
    # An OSD that is down already should be marked out in time.
    running = {osd: states for osd, states in ceph.osds().items() if "up" in states}
    unflagged = [osd for osd, states in running.items() if "noout" not in states]
    if unflagged:
        _start_watch(settings)
        for osd in unflagged:
            ceph.run("config-key", "set", NOTES + osd, settings.run)
        ceph.run("osd", "set-group", "noout", *unflagged)
    if running:
        ceph.run("osd", "ok-to-stop", *(osd.removeprefix("osd.") for osd in running))
    monitors = ceph.monitors()
    if monitors:
        ceph.run("mon", "ok-to-stop", *monitors)


def back(ceph: Ceph, _settings: Settings) -> None:
    notes = ceph.notes()
    absent = [osd for osd, states in ceph.osds().items() if osd in notes and "up" not in states]
    absent += [f"mon.{name}" for name, is_in_quorum in ceph.monitors().items() if not is_in_quorum]
    if absent:
        raise Refused(f"Ceph still lacks {', '.join(absent)}")


def release(ceph: Ceph, settings: Settings) -> None:
    osds = [osd for osd, run in ceph.notes().items() if settings.run in {"", run}]
    if osds:
        existing = {f"osd.{number}" for number in ceph.ask("osd", "ls")}
        for osd in osds:
            if osd in existing:
                ceph.run("osd", "unset-group", "noout", osd)
            ceph.run("config-key", "rm", NOTES + osd)
    sys.stdout.write(" ".join(osds))


def watch(ceph: Ceph, settings: Settings) -> None:
    checked_at = time.monotonic()
    while _is_running(int(settings.playbook_pid)):
        time.sleep(1)
        if time.monotonic() - checked_at > WATCH_CHECK_SECONDS:
            checked_at = time.monotonic()
            with suppress(Refused):
                if settings.run not in ceph.notes().values():
                    return
    for _ in range(RELEASE_ATTEMPTS):
        with suppress(Refused):
            release(ceph, settings)
            return
        time.sleep(WATCH_CHECK_SECONDS)


def _start_watch(settings: Settings) -> None:
    """In a session of its own, it gets no Ctrl-C."""
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with tempfile.TemporaryFile("w+") as given:
        json.dump(settings._asdict(), given)
        given.seek(0)
        subprocess.Popen([sys.executable, __file__, "watch"], stdin=given, cwd="/", start_new_session=True, **quiet)


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True


def main() -> None:
    step = {function.__name__: function for function in (find, hold, back, release, watch)}[sys.argv[1]]
    settings = Settings(**json.load(sys.stdin))
    try:
        step(Ceph(settings), settings)
    except Refused as refusal:
        sys.exit(str(refusal))


if __name__ == "__main__":
    main()
