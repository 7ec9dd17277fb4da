"""Who counts as a user of a mirrored image, in a real Ceph. `tests/soak/test_ceph_mirror.py` has a real rbd-mirror."""

import re
import subprocess
from contextlib import contextmanager

import pytest

from fleet.model.domains.driver_errors import Fault, HypervisorError
from tests.support.storage.rbd_images import images_in, opened, volumes_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("ceph_commands")]

MIRROR = """
import sys, rados, rbd
with rados.Rados(conffile=sys.argv[1]) as cluster, cluster.open_ioctx(sys.argv[2]) as pool:
    with pool.watch("rbd_mirroring", lambda *_: None), rbd.Image(pool, sys.argv[3]):
        print("watching", flush=True)
        sys.stdin.read()
"""


@contextmanager
def watched_like_a_mirror(ceph, location):
    """One client watches the image and the pool's object `rbd_mirroring`."""
    python = re.sub(r" exec \S+", " exec /usr/bin/python3", (ceph.bin / "ceph").read_text())
    command = ["sh", "-c", python, "sh", "-c", MIRROR, ceph.admin_config_file, *location.split("/")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
        assert client.stdout.readline() == b"watching\n"
        yield


@pytest.fixture(scope="module")
def mirrored_pool(ceph):
    name = ceph.new_pool()
    ceph.run("rbd", "mirror", "pool", "enable", name, "image")
    return name


def refusal_by(volumes):
    with pytest.raises(HypervisorError) as caught:
        volumes.require_unused()
    return caught.value


def test_only_the_mirror_of_a_primary_image_is_no_user(ceph, mirrored_pool, tmp_path):
    volumes = volumes_of(images_in(ceph, mirrored_pool), tmp_path)
    location = volumes.create("data", 1).location

    with watched_like_a_mirror(ceph, location):
        assert refusal_by(volumes).fault is Fault.DISK_LOCKED  # the image is not mirrored yet
        ceph.run("rbd", "mirror", "image", "enable", location, "snapshot")
        volumes.require_unused()
        with opened(ceph.qemu_name(location)):  # from the same IP address
            assert refusal_by(volumes).fault is Fault.DISK_LOCKED


@pytest.mark.parametrize("mode", ["journal", "snapshot"])
def test_non_primary_image_is_refused_although_nobody_has_it_open(ceph, mirrored_pool, tmp_path, mode):
    volumes = volumes_of(images_in(ceph, mirrored_pool), tmp_path)
    location = volumes.create("data", 1).location
    ceph.run("rbd", "mirror", "image", "enable", location, mode)
    ceph.run("rbd", "mirror", "image", "demote", location)

    refusal = refusal_by(volumes)
    assert (refusal.fault, refusal.transient) == (Fault.REFUSED, False)
    assert f"`rbd mirror image promote {location}`" in refusal.detail

    ceph.run("rbd", "mirror", "image", "promote", location)
    volumes.require_unused()
    volumes.delete_all()
