"""The calls to Ceph of an idle node with few and with many guests. Scripts on the daemons' PATH count them."""

import os
import shlex
import time
from pathlib import Path
from unittest.mock import patch

from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.benchmarks import direct_guests, guests
from tests.benchmarks.figures import Figure
from tests.benchmarks.idle_node import Schedule
from tests.libvirt_node import NODE, libvirt_node
from tests.servers import wait_until
from tests.support.storage.ceph import Ceph, fetch_ceph_packages, running_ceph

WHOLE = Schedule(settle_seconds=75, window_seconds=300)
QUICK = Schedule(settle_seconds=0, window_seconds=16)
# A call for each guest would give at least 1. The rest is for periodic calls that fall into only one of the windows.
CALLS_PER_GUEST_MAX = 0.75
SETTINGS = {"NODE_STORAGE_POOLS": "vms=rbd:vms@ceph", "NODE_DISK_RESERVATION_GB": "1"}
GUEST = {"image": guests.IMAGE, "cpus": 1, "memory_mb": direct_guests.MEMORY_MB, "disk_gb": 1, "pool": "vms"}


def measure(schedule: Schedule) -> list[Figure]:
    try:
        packages = fetch_ceph_packages()
    except CannotRunHosts as reason:
        print(f"no embedded Ceph: {reason}")
        return []
    further_guests = 15 if schedule == WHOLE else 1
    calls = []
    with running_ceph(packages) as ceph:
        log = _write_counting_scripts(ceph)
        with (
            patch.dict(os.environ, PATH=f"{log.parent}:{os.environ['PATH']}"),
            libvirt_node(packages, settings=SETTINGS, ceph=ceph) as node,
        ):
            admin = node.caller
            admin.request("PUT", "/admin/config/CPU_OVERCOMMIT_RATIO", {"value": "unlimited"})
            admin.request("PUT", "/admin/config/SCHEDULER_TARGET_LOAD", {"value": "0"})
            guests.register_boot_sector(admin, node.host.state)
            wait_until(
                lambda: admin.get(f"/nodes/{NODE}")["storage_pools"]["vms"]["limit_gb"], seconds=120, what="the pool"
            )
            for count in (1, further_guests):
                for number in range(count):
                    made = admin.request("POST", "/instances", GUEST)
                    node.finish(made)
                    if number % 2 == 1:
                        node.finish(admin.request("POST", f"/instances/{made['uuid']}/stop", {"force": True}))
                time.sleep(schedule.settle_seconds)
                log.write_text("")
                time.sleep(schedule.window_seconds)
                calls.append(len(log.read_text().splitlines()))
    assert all(calls), "the scripts have counted no probe"
    with_few, with_many = calls
    figure = Figure(
        name="calls to Ceph of an idle node, for each further guest",
        value=(with_many - with_few) / further_guests,
        unit="",
        at_most=CALLS_PER_GUEST_MAX if schedule == WHOLE else None,
        detail=f"in {schedule.window_seconds:g} s: {with_few} with 1 guest, {with_many} with {1 + further_guests}",
    )
    return [figure]


def _write_counting_scripts(ceph: Ceph) -> Path:
    log = ceph.folder / "counting/calls"
    log.parent.mkdir()
    for program in ("ceph", "rados", "rbd"):
        script = log.with_name(program)
        script.write_text(f'#!/bin/sh\necho {program} >>{shlex.quote(str(log))}\nexec /usr/bin/{program} "$@"\n')
        script.chmod(0o755)
    return log
