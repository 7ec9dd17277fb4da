"""The script that tells libvirt-guests how long to wait, on real domains."""

import runpy
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest

from fleet.hypervisor.libvirt.connection import import_libvirt
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import GUEST
from tests.hypervisor.libvirt_driver import open_driver

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
SCRIPT = Path(__file__).parents[3] / "deploy/ansible/roles/sf_hypervisor/files/sf-shutdown-seconds"


def test_only_the_timeouts_of_running_guests_count(uris, tmp_path):
    driver = open_driver(uris["n1"], tmp_path / "n1")
    driver.create(replace(GUEST, request={"shutdown_seconds": 900}))
    driver.create(replace(GUEST, uuid=str(uuid4()), request={"shutdown_seconds": 3600}, starts=False))
    libvirt, _ = import_libvirt()
    timeouts = runpy.run_path(str(SCRIPT))["timeouts"]

    assert list(timeouts(libvirt.open(uris["n1"]))) == [900]
