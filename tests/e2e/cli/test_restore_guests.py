"""`fleet ctl restore-guests` as a process, against real daemons with simulated nodes."""

import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from fleet.trial.control_plane import command_path
from tests.faults.cluster import SOURCE, Cluster
from tests.faults.invariants import await_agreement
from tests.faults.scenarios import SMALL
from tests.support.rigs.rig import WAIT_SECONDS_MAX

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


def restore_guests(cluster, *arguments):
    return subprocess.run(
        [command_path("fleet"), "ctl", "restore-guests", *arguments],
        env={**os.environ, **cluster.rig.environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=WAIT_SECONDS_MAX,
        check=False,
    )


def states(ended):
    return {guest["name"]: guest["state"] for guest in json.loads(ended.stdout)["guests"]}


def test_command_waits_for_the_guests_and_lists_the_guest_without_a_snapshot():
    with ExitStack() as stack:
        cluster = Cluster(stack, [], None)
        cluster.publish()
        request = SMALL | {"placement": {"node": SOURCE}}
        uuids = [cluster.request("POST", "/instances", request | {"name": name})["uuid"] for name in ("db", "web")]
        await_agreement(cluster)
        cluster.request("POST", f"/instances/{uuids[0]}/snapshots")
        await_agreement(cluster)
        for uuid in uuids:
            cluster.rig.driver(SOURCE).delete(uuid)

        unconfirmed = restore_guests(cluster)
        assert unconfirmed.returncode == 2, unconfirmed
        assert "--yes" in unconfirmed.stderr
        assert cluster.rig.driver(SOURCE).domains() == []

        first = restore_guests(cluster, "--yes", "--json")
        assert (first.returncode, states(first)) == (1, {"db": "restored", "web": "blocked"}), first

        second = restore_guests(cluster, "web", "--rebuild", "--yes", "--json")
        assert (second.returncode, states(second)) == (0, {"web": "restored"}), second
        await_agreement(cluster)
        assert cluster.rig.homes(uuids[0]) == cluster.rig.homes(uuids[1]) == [SOURCE]
