"""Container hosts that have an upgrade to install, and runs of patch.yml on them."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.deploy.images import build_wheel
from tests.deploy.site import PrivateNetwork, wait_until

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
# Asks each port that QEMU forwards, so it needs no API. The ports of migrations and VNC are left out.
GET_PAGE = r"""
for address in $(ss -Hltnp | awk '/qemu/ && $4 !~ /:(49[12]|59)..$/ {print $4}'); do
    timeout 5 bash -c "exec 3<>/dev/tcp/${address/://}; printf 'GET / HTTP/1.0\r\n\r\n' >&3; grep -a '<h1>' <&3" &
done
wait
"""


def fleet(site: PrivateNetwork, command: str):
    return json.loads(site.hosts["c1"].run(f"/opt/sf/sf-deploy fleet --json {command}") or "{}")


def everywhere(site: PrivateNetwork, script: str) -> dict[str, str]:
    return {name: host.run(script) for name, host in site.hosts.items()}


def node_states(site: PrivateNetwork) -> dict[str, str]:
    return {row["node"]: row["state"] for row in fleet(site, "maintenance show")["nodes"]}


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


def roll_out(site: PrivateNetwork, host_packages: Path) -> None:
    site.write_inventory(
        sf_fleet_wheel=str(build_wheel(site.folder)),
        sf_node_networks="default=user",
        sf_node_ram_reservation_gb=0.25,
        sf_node_cpu_reservation_threads=0,
        sf_node_disk_reservation_gb=0,
        sf_api_workers=1,
        sf_cluster_config={"SCHEDULER_TARGET_LOAD": 0, "RECOVERY_PACE": "normal"},
    )
    done = site.play("site.yml")
    assert done.returncode == 0, done.output[-6000:]
    for name in ("vmlinuz", "initramfs"):
        shutil.copy(host_packages / name, site.hosts["c1"].path("/root"))
    fleet(site, "image add tiny /root/vmlinuz --initrd /root/initramfs")


@contextlib.contextmanager
def polled(ask: Callable[[], Any]) -> Iterator[list[Any]]:
    """Collect answers in the background while the block runs."""
    answers = []
    stop = threading.Event()

    def poll() -> None:
        while not stop.wait(0.5):
            answers.append(ask())

    with ThreadPoolExecutor() as pool:
        polling = pool.submit(poll)
        try:
            yield answers
        finally:
            stop.set()
        polling.result()
