"""Two Ceph clusters that mirror the images of a pool to each other, each with a real rbd-mirror."""

import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from fleet.trial.embedded_hosts.apt import Apt
from tests.deploy import images
from tests.servers import wait_until
from tests.support.storage.ceph import Ceph
from tests.user_shell import download_environment

PROGRAM = "rbd-mirror"
SECONDS_MAX = 300
CHECK_SECONDS = 5  # until a daemon notices a promotion


def unpacked_program(ceph_packages: Path) -> Path:
    """Its libraries are among Ceph's other packages."""

    def build(folder: Path) -> None:
        with patch.dict(os.environ, download_environment()):
            apt = Apt(folder / "apt")
            apt.update()
            apt.download([PROGRAM], folder)
        [archive] = folder.glob("*.deb")
        images.run("dpkg-deb", "--extract", archive, folder)
        images.run("rm", "-r", archive, folder / "apt")

    return images.cached("packages", f"{PROGRAM} {ceph_packages.name}", build) / "usr/bin" / PROGRAM


@contextmanager
def mirroring(here: Ceph, there: Ceph, ceph_pool: str) -> Iterator[None]:
    """Both clusters have a pool of this name. Each image is mirrored once `rbd mirror image enable` names it."""
    for site, ceph in {"here": here, "there": there}.items():
        ceph.run("rbd", "mirror", "pool", "enable", "--site-name", site, ceph_pool, "image")
    token = there.folder / "peer.token"
    token.write_text(here.run("rbd", "mirror", "pool", "peer", "bootstrap", "create", ceph_pool))
    there.run("rbd", "mirror", "pool", "peer", "bootstrap", "import", ceph_pool, token)
    for ceph in (here, there):
        _start_daemon(ceph)
    try:
        yield
    finally:
        for ceph in (here, there):
            ceph.processes.kill(PROGRAM)


def await_replay(there: Ceph, image: str) -> None:
    """Return when the daemon of this cluster follows the primary image `POOL/IMAGE` of the other cluster."""
    _await_state(there, image, "up+replaying")


def hand_over(image: str, giver: Ceph, taker: Ceph) -> None:
    """Make the other cluster's copy the primary image. The giver's daemon follows it some seconds later."""
    giver.run("rbd", "mirror", "image", "demote", image)
    _await_state(taker, image, "up+unknown")  # it has replayed the demotion
    taker.run("rbd", "mirror", "image", "promote", image)


def _await_state(ceph: Ceph, image: str, state: str) -> None:
    ceph_pool, name = image.split("/")

    def has_state() -> bool:
        status = json.loads(ceph.run("rbd", "mirror", "pool", "status", "--verbose", "--format", "json", ceph_pool))
        return any(row["name"] == name and row.get("state") == state for row in status["images"])

    wait_until(has_state, seconds=SECONDS_MAX, what=f"the state {state} of {image}", poll_seconds=2)


def _start_daemon(ceph: Ceph) -> None:
    launcher = ceph.bin / PROGRAM
    program = unpacked_program(ceph.packages)
    launcher.write_text(re.sub(r" exec \S+", f" exec {program}", (ceph.bin / "rbd").read_text()))
    launcher.chmod(0o755)
    # The daemon reads this file for its connection to the other cluster too.
    config = ceph.folder / "mirror.conf"
    config.write_text(re.sub(r"fsid = .*\n", "", ceph.admin_config_file.read_text()))
    options = ("-f", "--log-file=", f"--rbd_mirror_image_state_check_interval={CHECK_SECONDS}")
    ceph.processes.start(PROGRAM, ["env", f"CEPH_CONF={config}", str(launcher), *options])
