"""Ceph for container hosts and lab machines. It runs on this machine, at the address of the site's controller."""

from pathlib import Path

from tests.deploy import images
from tests.deploy.site import PrivateNetwork
from tests.support.storage.ceph import SIZE_GB, Ceph, fetch_ceph_packages

MONITOR_PORT = 3300


def ceph_of(site: PrivateNetwork, *, in_memory: bool) -> Ceph:
    """Return a context manager that runs the cluster in the site's folder `ceph`."""
    controller = site.processes[0]
    return Ceph(
        packages=fetch_ceph_packages(),
        folder=site.folder / "ceph",
        size_gb=SIZE_GB,
        in_memory=in_memory,
        address="192.0.2.1",
        port=MONITOR_PORT,
        wrapper=("nsenter", f"--target={controller.pid}", "--net"),
    )


def client_packages(release: int) -> Path:
    return images.further_packages(release, "ceph-common qemu-block-extra")
