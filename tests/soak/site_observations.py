"""What a fault does to the guests of the checklist's hosts, as the kernel, Ceph and the guests show it."""

import contextlib
import os
import re
import secrets
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleet.client.errors import ClientError
from tests.deploy.site import wait_until
from tests.soak import checklist_site
from tests.soak.three_hosts import FLOATING_ADDRESS, SMALL_GUEST


def guests_on(host):
    """Return the uuids of the host's QEMU processes, as this machine's kernel lists them."""
    uuids = set()
    for folder, _, _ in os.walk(host.cgroups[0]):
        with contextlib.suppress(OSError):  # the group or its process has ended
            for pid in Path(folder, "cgroup.procs").read_text().split():
                uuids.update(
                    re.findall(r"^[^\0]*qemu-system.*\0guest=([\w-]+)", Path(f"/proc/{pid}/cmdline").read_text())
                )
    return uuids


def is_blocked(host):
    entries = checklist_site.shell(host.site, "ceph osd blocklist ls").split()
    return f"{host.address}:0/0" in entries or f"cidr:{host.address}:0/32" in entries


@contextlib.contextmanager
def single_writers(fleet):
    """Fail if a guest has a QEMU on two hosts that Ceph both lets write."""
    ended = threading.Event()

    def watch():
        seen = set()
        while not ended.wait(0.25):
            hosts_of_guest = defaultdict(list)
            for host in fleet.hosts:
                for uuid in guests_on(host):
                    hosts_of_guest[uuid].append(host)
            seen.update(hosts_of_guest)
            for uuid, hosts in hosts_of_guest.items():
                if len(hosts) > 1:
                    writers = [host.name for host in hosts if not is_blocked(host) and uuid in guests_on(host)]
                    assert len(writers) <= 1, f"{uuid} runs on {writers}"
        assert seen >= {guest.uuid for guest in fleet.guests}

    with ThreadPoolExecutor() as pool:
        watching = pool.submit(watch)
        try:
            yield
        finally:
            ended.set()
        watching.result()


def create_at_floating_address(fleet):
    """Repeat one create until the API accepts it, and return that answer."""
    name = f"new-{secrets.token_hex(4)}"
    accepted = []

    def is_accepted():
        with contextlib.suppress(ClientError), fleet.client(FLOATING_ADDRESS, timeout=3, retries=False) as client:
            accepted.append(client.instances.create(name, idempotency_key=name, **SMALL_GUEST))
        return accepted

    wait_until(is_accepted, "a create succeeds")
    return accepted[0]


def await_guests(fleet, hosts):
    """Wait until all guests run on these hosts, by the kernel's word and by the ledger's."""
    uuids = {guest.uuid for guest in fleet.guests}
    names = {host.name for host in hosts}
    wait_until(lambda: uuids <= set().union(*map(guests_on, hosts)), "each guest has a QEMU")
    with fleet.client(*(host.address for host in hosts)) as client:

        def are_running():
            return uuids <= {found.uuid for found in client.instances.list(state="running") if found.node in names}

        wait_until(are_running, "the guests are running")


def assert_blocks_survived(fleet, synced):
    for guest, count in zip(fleet.guests, synced, strict=True):
        guest.find()
        assert not guest.is_writing()
        assert guest.blocks.moment() >= count > 0
        guest.keep_writing()
