"""patch.yml on container hosts, with a real guest. The tests run in order."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import pytest

from tests.deploy.container_hosts import boot
from tests.deploy.images import build_wheel
from tests.deploy.site import PrivateNetwork, wait_until
from tests.hypervisor.conftest import host_packages

__all__ = ["host_packages"]
pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]

HYPERVISORS = ("h1", "h2")
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
VERSION = "dpkg-query --show --showformat='${Version}' probe"
# Installs version 1 and offers version 2. Like a kernel of Debian, that one does not create /run/reboot-required.
# Its configuration file conflicts with a local change, about which dpkg would ask.
OFFER_UPGRADE = r"""
mkdir -p /srv/updates; cd /srv/updates
for version in 1 2; do
    mkdir -p $version/{DEBIAN,boot,etc}
    printf 'Package: probe\nVersion: %s\nArchitecture: all\nMaintainer: none\nDescription: probe\n' $version \
        > $version/DEBIAN/control
    echo /etc/probe > $version/DEBIAN/conffiles
    echo $version > $version/etc/probe
    [ $version = 1 ] || touch -d 2020-01-01 $version/boot/vmlinuz-probe
    dpkg-deb --build $version
done
dpkg --purge probe
dpkg --install 1.deb
echo local > /etc/probe
cp 2/DEBIAN/control Packages
printf 'Filename: ./2.deb\nSize: %s\nSHA256: %.64s\n' $(stat -c %s 2.deb) "$(sha256sum 2.deb)" >> Packages
echo 'deb [trusted=yes] file:/srv/updates ./' > /etc/apt/sources.list.d/updates.list
apt-get update
"""
OWN_TASKS = """
- ansible.builtin.file: {path: /root/own-task, state: touch}
- ansible.builtin.wait_for: {path: /root/hold, state: absent}
"""
# Asks each port that QEMU forwards, so it needs no API. The ports of migrations and VNC are left out.
GET_PAGE = r"""
for address in $(ss -Hltnp | awk '/qemu/ && $4 !~ /:(49[12]|59)..$/ {print $4}'); do
    timeout 1 bash -c "exec 3<>/dev/tcp/${address/://}; printf 'GET / HTTP/1.0\r\n\r\n' >&3; grep -a '<h1>' <&3" &
done
wait
"""


def fleet(site: PrivateNetwork, command: str):
    return json.loads(site.hosts["c1"].run(f"/opt/sf/sf-deploy fleet --json {command}") or "{}")


def everywhere(site: PrivateNetwork, script: str) -> dict[str, str]:
    return {name: host.run(script) for name, host in site.hosts.items()}


def node_states(site: PrivateNetwork) -> dict[str, str]:
    return {row["node"]: row["state"] for row in fleet(site, "maintenance show")["nodes"]}


def guest_page(site: PrivateNetwork) -> str | None:
    pages = (site.hosts[name].run(GET_PAGE, check=False) for name in HYPERVISORS)
    return next((page for page in pages if "<h1>web</h1>" in page), None)


@contextlib.contextmanager
def answer_times(site: PrivateNetwork) -> Iterator[list[float]]:
    """Collect the times of the guest's answers, between those of the block's start and end."""
    times = [time.monotonic()]
    stop = threading.Event()

    def ask() -> None:
        while not stop.wait(0.5):
            if guest_page(site):
                times.append(time.monotonic())

    with ThreadPoolExecutor() as pool:
        asking = pool.submit(ask)
        try:
            yield times
        finally:
            stop.set()
        asking.result()
    times.append(time.monotonic())


class Patching:
    """A run of patch.yml in the background."""

    def __init__(self, site: PrivateNetwork, *arguments: str) -> None:
        self.log = site.folder / "patch.log"
        command = (*site.enter, "ansible-playbook", "-i", site.inventory / "hosts.yml", "patch.yml", *arguments)
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def wait_until(self, holds, what: str) -> None:
        wait_until(lambda: self.process.poll() is not None or holds(), what, seconds=900)
        assert self.process.poll() is None, self.log.read_text()[-6000:]

    def interrupt(self) -> None:
        os.killpg(self.process.pid, signal.SIGINT)
        self.process.wait(60)

    def finish(self) -> str:
        assert self.process.wait(1800) == 0, self.log.read_text()[-6000:]
        return self.log.read_text()


def add_guest(site: PrivateNetwork, host_packages: Path) -> None:
    for name in ("vmlinuz", "initramfs"):
        shutil.copy(host_packages / name, site.hosts["c1"].path("/root"))
    fleet(site, "image add tiny /root/vmlinuz --initrd /root/initramfs")
    fleet(site, "instance create web --image tiny --memory 128M --disk 1G --node h1 --wait")
    wait_until(lambda: guest_page(site), "the guest serves its page", seconds=120)


@pytest.fixture(scope="module")
def site(host_packages):
    with boot() as site:
        site.write_inventory(
            sf_fleet_wheel=str(build_wheel(site.folder)),
            sf_node_networks="default=user",
            sf_node_ram_reservation_gb=0.25,
            sf_node_cpu_reservation_threads=0,
            sf_node_disk_reservation_gb=0,
            sf_api_workers=1,
            sf_cluster_config={"SCHEDULER_TARGET_LOAD": 0},
        )
        done = site.play("site.yml")
        assert done.returncode == 0, done.output[-6000:]
        add_guest(site, host_packages)
        everywhere(site, OFFER_UPGRADE)
        yield site


def test_check_mode_names_packages_and_pinned_guests_and_changes_nothing(site):
    before = everywhere(site, f"{BOOT_ID}; {VERSION}")

    output = Patching(site, "--check").finish()

    assert "Inst probe [1]" in output
    assert "pinned" in output
    assert everywhere(site, f"{BOOT_ID}; {VERSION}") == before
    assert fleet(site, "task list")["items"] == []


def test_all_hosts_are_patched_despite_an_interruption_and_a_killed_reconciler(site):
    (site.inventory / "own.yml").write_text(OWN_TASKS)
    options = ("-e", "sf_patch_tasks=own.yml sf_ignore_pins=true")
    hypervisors = [site.hosts[name] for name in HYPERVISORS]
    for host in hypervisors:
        host.run("touch /root/hold")
    before = everywhere(site, BOOT_ID)

    with answer_times(site) as times:
        first = Patching(site, *options)
        first.wait_until(lambda: any(host.path("/root/own-task").exists() for host in hypervisors), "an upgrade")
        first.interrupt()
        interrupted = everywhere(site, BOOT_ID)
        maintenance_id = fleet(site, "maintenance show")["id"]
        assert [name for name in before if interrupted[name] != before[name]] == ["c1"]
        everywhere(site, "rm -f /root/hold")

        second = Patching(site, *options)
        second.wait_until(lambda: "waiting" not in node_states(site).values(), "the second wave begins")
        site.hosts["c1"].run("systemctl kill --signal=KILL sf-reconciler")
        second.finish()

    after = everywhere(site, BOOT_ID)
    assert [name for name in after if after[name] != interrupted[name]] == ["h1", "h2"]
    assert set(everywhere(site, VERSION).values()) == {"2"}
    assert set(everywhere(site, "cat /etc/probe /root/own-task").values()) == {"local"}
    assert fleet(site, "maintenance show")["id"] == maintenance_id
    assert node_states(site) == {"h1": "finished", "h2": "finished"}
    assert {fleet(site, f"node show {name}")["scheduling"] for name in HYPERVISORS} == {"enabled"}
    silence_seconds = max(later - earlier for earlier, later in pairwise(times))
    print(f"{len(times) - 2} answers, at most {silence_seconds:.1f} s apart")
    assert silence_seconds < 15
    fleet(site, "ctl verify-ledger")


def test_failed_host_stays_ready_and_a_limited_run_reboots_only_it(site):
    (site.inventory / "failing.yml").write_text("- ansible.builtin.fail:")
    options = ("--limit", "h2", "-e", "sf_patch_reboot=always sf_ignore_pins=true")
    before = everywhere(site, BOOT_ID)

    assert site.play("patch.yml", *options, "-e", "sf_patch_tasks=failing.yml").returncode != 0
    assert node_states(site)["h2"] == "ready"
    assert "the maintenance waits for h2" in site.play("patch.yml", "--limit", "h1").output
    Patching(site, *options).finish()

    after = everywhere(site, BOOT_ID)
    assert [name for name in after if after[name] != before[name]] == ["h2"]


def test_drain_playbook_can_move_a_pinned_guest(site):
    node = fleet(site, "instance show web")["node"]

    done = site.play("drain.yml", "-e", f"sf_drain={node} sf_ignore_pins=true")

    assert done.returncode == 0, done.output[-6000:]
    assert fleet(site, "instance show web")["node"] != node
