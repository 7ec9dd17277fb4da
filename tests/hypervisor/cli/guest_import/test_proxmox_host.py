"""A linked clone of a Proxmox template, with a real qemu-img. A script stands in for pvesm."""

import os
import subprocess
from pathlib import Path

import pytest

from fleet.cli.disk_import import conversion
from fleet.cli.guest_import.guest_disks import source_in_place
from fleet.cli.guest_import.proxmox_host import ProxmoxHost
from fleet.storage.formats.image_file import BadImage

CLONE = "local:9/base-9-disk-0.raw/100/vm-100-disk-0.qcow2"


@pytest.mark.usefixtures("qemu_img")
def test_only_a_guests_volume_may_have_a_backing_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    Path("pvesm").write_text(f"#!/bin/sh\necho {tmp_path}/100/disk.qcow2\n")
    Path("pvesm").chmod(0o755)
    Path("100").mkdir()
    Path("base.raw").write_bytes(b"template" * 1024)
    create = ["qemu-img", "create", "-q", "-f", "qcow2", "-b", "../base.raw", "-F", "raw", "100/disk.qcow2"]
    subprocess.run(create, check=True)
    host = ProxmoxHost()

    source = source_in_place(host.locate(CLONE, None), CLONE, is_root=False)
    conversion.convert(source, Path("out.qcow2"), lambda _percent: None)

    subprocess.run(["qemu-img", "compare", "base.raw", "out.qcow2"], check=True)
    for volume in ("local:import/upload.qcow2", "local-lvm:vm-100-disk-0"):
        with pytest.raises(BadImage, match="backing file"):
            source_in_place(host.locate(volume, "qcow2"), volume, is_root=False)
