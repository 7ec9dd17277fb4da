"""Runs the real `sf-deploy` with a folder for each host's /opt and /etc."""

import json
import runpy
from itertools import count

from fleet.release import RELEASE
from tests.deploy.images import run
from tests.deploy.roots import PLAYBOOKS
from tests.provision import cannot_run

ENTER = 'mount --bind "$0/opt" /opt; mount --bind "$0/etc" /etc; PATH=/opt/bin:$PATH; exec bash "$@"'
UNSHARE = ("unshare", "--map-root-user", "--mount")
# In the place of this machine's own, which the tests must not reach.
SYSTEMCTL = '#!/bin/sh\nif [ "$1" = is-active ]; then cat /etc/state; else echo "$*" >>/etc/calls; fi\n'
filters = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf_releases.py"))


class FolderHosts:
    def __init__(self, folder):
        if run(*UNSHARE, "echo", "works", check=False) != "works":
            cannot_run("user namespaces are not available")
        self.folder = folder
        self.times = count(1)

    def deploy(self, host, *arguments):
        script = (PLAYBOOKS / "roles/sf/files/sf-deploy").read_text()  # the checkout may be below /opt
        return run(*UNSHARE, "sh", "-ec", ENTER, self.folder / host, "-c", script, "sf-deploy", *arguments)

    def add(self, host):
        root = self.folder / host
        for folder in ("opt/bin", "etc/sf", "etc/systemd/system"):
            (root / folder).mkdir(parents=True, exist_ok=True)
        (root / "opt/bin/systemctl").write_text(SYSTEMCTL)
        (root / "opt/bin/systemctl").chmod(0o755)
        self.set_state(host, "active")

    def set_state(self, host, state):
        """Give all daemons of the host this state of systemd."""
        (self.folder / host / "etc/state").write_text(f"{state}\n")

    def install(self, hosts, venv, release=RELEASE):
        """The first step of a roll-out."""
        version, ledger_format = release.split("+")
        for host in hosts.split():
            self.add(host)
            folder = self.folder / host / "opt/sf/venvs" / venv
            packages = folder / "lib/python3.11/site-packages"
            revisions = packages / "fleet/ledger/migrations/versions"
            revisions.mkdir(parents=True, exist_ok=True)
            (packages / f"sf_fleet-{version}.dist-info").mkdir(exist_ok=True)
            for file in (revisions / "r0001_first.py", revisions / f"{ledger_format}_last.py", folder / "installed"):
                file.touch()
            self.deploy(host, "note-upgrade", venv)

    def roll_out(self, hosts, venv, config="", *, release=RELEASE, finishes=True):
        time = str(next(self.times))
        self.install(hosts, venv, release)
        for host in hosts.split():
            link = self.folder / host / "opt/sf/venv"
            (self.folder / host / "etc/sf/config").write_text(config)
            link.unlink(missing_ok=True)
            link.symlink_to(f"venvs/{venv}")
            if finishes:
                self.deploy(host, "record", time)

    def histories(self):
        hosts = sorted(path.name for path in self.folder.iterdir())
        return {host: json.loads(self.deploy(host, "history")) for host in hosts}

    def plan(self, *, undo_upgrade=False):
        return filters["rollback_plan"](self.histories(), ["c1"], undo_upgrade=undo_upgrade)

    def roll_back(self, *, undo_upgrade=False):
        """Return the environment and the configuration of each host."""
        plan = self.plan(undo_upgrade=undo_upgrade)
        assert plan["faults"] == []
        for step in ["restore"] if plan["release"] is None else ["undo-upgrade", "end-rollback"]:
            for host in plan["hosts"]:
                self.deploy(host, step)
        assert self.plan() == {"hosts": [], "release": None, "faults": []}
        roots = sorted(self.folder.iterdir())
        return [(root / "opt/sf/venv").readlink().name + (root / "etc/sf/config").read_text() for root in roots]
