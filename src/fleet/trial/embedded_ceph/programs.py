"""Ceph's packages, and scripts that run their programs outside an embedded host."""

import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Final

from fleet.trial.embedded_hosts.nodes import packages_folder
from fleet.trial.embedded_hosts.packages import LIBRARIES, Extras, fetch

CLIENT_PACKAGES: Final = ("ceph-common", "qemu-block-extra")
SERVER_PACKAGES: Final = ("ceph-base", "ceph-mgr", "ceph-mon", "ceph-osd")
SECRET_DRIVER: Final = "libvirt-daemon-driver-secret"  # noqa: S105 - a package; Debian 12 has it in libvirt-daemon
CLIENTS: Final = ("ceph", "rados", "rbd", "qemu-img", "qemu-io")
SERVERS: Final = ("ceph-authtool", "ceph-mgr", "ceph-mon", "ceph-osd", "monmaptool")


def fetch_with_ceph(state: Path, progress: Callable[[str], None]) -> Path:
    """Like `packages.fetch`, with Ceph.

    QEMU loads an RBD driver only of its own build, so this cache has its own copy of the hosts' packages.
    """
    extras = Extras(programs=CLIENT_PACKAGES, if_offered=(SECRET_DRIVER,), servers=SERVER_PACKAGES, commands=("rbd",))
    folder = packages_folder(state).with_name("packages-with-ceph")
    return fetch(folder, progress, extras)


def write_launchers(packages: Path, folder: Path) -> None:
    root = packages / "root"
    libraries = root / LIBRARIES
    variables = {
        "LD_LIBRARY_PATH": f"{libraries}:{libraries / 'ceph'}",
        "PYTHONPATH": str(root / "usr/lib/python3/dist-packages"),
        "QEMU_MODULE_DIR": str(libraries / "qemu"),
    }
    assignments = " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
    folder.mkdir(exist_ok=True)
    for name in (*CLIENTS, *SERVERS):
        program = root / "usr/bin" / name
        if not program.exists():  # an installed package is not unpacked
            program = Path("/usr/bin", name)
        (folder / name).write_text(f'#!/bin/sh\n{assignments} exec {shlex.quote(str(program))} "$@"\n')
        (folder / name).chmod(0o755)
