"""The power of container hosts, and a BMC for each: ipmi_sim on the site's controller."""

import contextlib
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from tests.deploy import images
from tests.deploy.container_hosts import ContainerHost
from tests.deploy.site import wait_until
from tests.support.hosts.bmc import BMC

# The link goes first. Otherwise the kernel would close the connections of the killed processes, and so tell the peers.
CHASSIS = """#!/bin/sh
case "$1 $2 $3" in
"get power ") sed -n 's/^populated /power:/p' {cgroup}/cgroup.events ;;
"set power 0") ip link set dev {name} nomaster && echo 1 > {cgroup}/cgroup.kill ;;
"set power 1") touch {on_request} ;;
esac
"""


class Power:
    def __init__(self, host: ContainerHost) -> None:
        self.host = host
        self.site = host.site
        self.folder = host.site.folder / host.name / "bmc"
        self._on_request = self.folder / "switch-on"
        subnet, _, number = host.address.rpartition(".")
        self.bmc_address = f"{subnet}.{int(number) + 100}"

    def start_bmc(self) -> None:
        """It ends with the site."""
        self.folder.mkdir()
        for package in images.further_packages(self.host.release, "openipmi").glob("*.deb"):
            images.run("dpkg-deb", "--extract", package, self.folder)
        settings = BMC["lan.conf"].replace("127.0.0.1 6230", f"{self.bmc_address} 623")
        (self.folder / "lan.conf").write_text(settings.replace("/root/bmc", str(self.folder)))
        (self.folder / "commands").write_text(BMC["commands"])
        chassis = CHASSIS.format(cgroup=self.host.cgroups[0], name=self.host.name, on_request=self._on_request)
        (self.folder / "chassis").write_text(chassis)
        (self.folder / "chassis").chmod(0o755)
        self._change_bmc_address("add")
        [libraries] = self.folder.glob("usr/lib/*-linux-gnu")
        # This machine may lack the libraries that the hosts have.
        of_hosts = images.preinstalled_root(self.host.release) / libraries.relative_to(self.folder)
        [loader] = of_hosts.glob("ld-linux*")
        command = [
            *(*self.site.enter, "env", f"--chdir={self.folder}", loader, "--library-path", f"{libraries}:{of_hosts}"),
            *("usr/bin/ipmi_sim", "-n", "-c", "lan.conf", "-f", "commands", "-s", "."),
        ]
        with (self.folder / "log").open("w") as log:
            self.site.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        wait_until(lambda: self.site.run("ss", "-Hlun", "src", self.bmc_address), "the BMC listens", 30)

    @contextlib.contextmanager
    def silent_bmc(self) -> Iterator[None]:
        self._change_bmc_address("delete")
        try:
            yield
        finally:
            self._change_bmc_address("add")

    @contextlib.contextmanager
    def obeying_on(self) -> Iterator[None]:
        """Otherwise the BMC accepts `on` without effect, because only this machine's namespaces can boot a host."""
        ended = threading.Event()

        def obey() -> None:
            while not ended.wait(0.2):
                if self._on_request.exists():
                    self._on_request.unlink()
                    if not self.is_on():
                        self.restore()

        self._on_request.unlink(missing_ok=True)
        with ThreadPoolExecutor() as pool:
            obeying = pool.submit(obey)
            try:
                yield
            finally:
                ended.set()
            obeying.result()

    def hang(self) -> None:
        """It lasts until the power is cut."""
        (self.host.cgroups[0] / "cgroup.freeze").write_text("1")

    def is_hanging(self) -> bool:
        return (self.host.cgroups[0] / "cgroup.freeze").read_text().strip() == "1"

    def is_on(self) -> bool:
        return "populated 1" in (self.host.cgroups[0] / "cgroup.events").read_text()

    def cut(self) -> None:
        self.site.run(self.folder / "chassis", "set", "power", "0")
        wait_until(lambda: not self.is_on(), f"{self.host.name} is off", pause_seconds=0.05)

    def restore(self) -> None:
        """A new network namespace has none of the old sockets, firewall rules and floating addresses."""
        (self.host.cgroups[0] / "cgroup.freeze").write_text("0")
        self.site.run("ip", "link", "delete", "dev", self.host.name)
        self.site.run("ip", "netns", "delete", self.host.name)
        self.host.connect()
        self.host.start()
        self.host.wait_for_boot()

    def _change_bmc_address(self, verb: str) -> None:
        self.site.run("ip", "address", verb, f"{self.bmc_address}/32", "dev", "site")
