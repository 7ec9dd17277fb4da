"""The choice of UEFI firmware, and a guest's variables."""

from __future__ import annotations

import json
import os
import zlib
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.boot import travelling_variables
from fleet.hypervisor.libvirt.boot.firmware import (
    VARIABLES,
    find_firmware,
    prepare_boot,
    prepare_uefi,
    read_variables,
    write_variables,
)
from fleet.hypervisor.libvirt.host import Host
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.guest_devices import GuestFirmware
from fleet.model.image import Firmware
from fleet.storage.firmware_state import PACKED_VARIABLES_BYTES_MAX
from fleet.storage.formats.uefi.variable_store import bare_store, has_keys, platform_key
from tests.support.storage.efi_disks import flash, variable

HOST = Host(version="", domain_type="kvm", arch="x86_64", machine="pc-q35-7.2", max_vcpus=8)
BIOS_GUEST = DomainSpec(uuid="8d1c7b1e-0000-4000-8000-000000000001", name="web", cpus=1, memory_mb=64, disk_gb=1)
UEFI_GUEST = replace(BIOS_GUEST, own_disk=True, own_firmware=Firmware.UEFI)
TEMPLATE = b"empty\0\0\0"


def describe(folder: Path, name: str, *features: str, arch: str = "x86_64", form: str = "raw") -> Path:
    folder.mkdir(exist_ok=True)
    code = folder / f"{name}.code"
    code.touch()
    (folder / f"{name}.vars").write_bytes(TEMPLATE)
    descriptor = {
        "interface-types": ["uefi"],
        "mapping": {
            "executable": {"filename": str(code), "format": form},
            "nvram-template": {"filename": str(folder / f"{name}.vars"), "format": form},
        },
        "targets": [{"architecture": arch, "machines": ["pc-q35-*"]}],
        "features": features,
    }
    (folder / f"{name}.json").write_text(json.dumps(descriptor))
    return code


def test_first_usable_firmware_without_secure_boot_is_chosen(tmp_path):
    packaged = tmp_path / "usr"
    describe(packaged, "10-arm", arch="aarch64")
    describe(packaged, "20-qcow2", form="qcow2")
    describe(packaged, "30-removed").unlink()
    describe(packaged, "40-secure", "secure-boot", "requires-smm")
    describe(packaged, "50-hidden")
    plain = describe(packaged, "60-plain", "acpi-s3")
    describe(packaged, "70-later")
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/50-hidden.json").touch()

    assert find_firmware(HOST, [packaged, tmp_path / "etc", tmp_path / "missing"]).code == plain


def test_secure_firmware_needs_smm_and_a_template_with_keys(tmp_path):
    all_features = ("secure-boot", "enrolled-keys", "requires-smm")
    describe(tmp_path, "10-plain")
    describe(tmp_path, "20-not-enrolled", "secure-boot", "requires-smm")
    describe(tmp_path, "30-without-smm", "secure-boot", "enrolled-keys")
    for template in tmp_path.glob("*.vars"):
        template.write_bytes(flash(variable("PK")))
    enrolled = describe(tmp_path, "40-enrolled", *all_features)
    assert find_firmware(HOST, [tmp_path], secure=True) is None

    enrolled.with_suffix(".vars").write_bytes(flash(variable("PK")))

    assert find_firmware(HOST, [tmp_path], secure=True).code == enrolled


@pytest.mark.parametrize(
    ("key", "present", "stays_on"),
    [(b"node", None, False), (b"own", GuestFirmware.SECURE, False), (b"own", None, True)],
)
def test_plain_uefi_ends_only_the_secure_boot_that_fleet_gave(tmp_path, key, present, stays_on):
    describe(tmp_path, "plain").with_suffix(".vars").write_bytes(flash())
    secure = describe(tmp_path, "secure", "secure-boot", "enrolled-keys", "requires-smm")
    secure.with_suffix(".vars").write_bytes(flash(variable("PK", b"node")))
    write_variables(tmp_path, flash(variable("PK", key)))
    spec = replace(UEFI_GUEST, request={"virtual_hardware": {"firmware": "uefi"}})

    prepare_boot(tmp_path, spec, HOST, [tmp_path], present)

    assert (has_keys(read_variables(tmp_path)), platform_key(read_variables(tmp_path))) == (stays_on, key)


def test_imported_variables_that_do_not_fit_are_refused(tmp_path):
    describe(tmp_path, "plain").with_suffix(".vars").write_bytes(flash())
    write_variables(tmp_path, bare_store([variable("Large", bytes(5000))]))
    with pytest.raises(HypervisorError, match="do not fit this node's firmware: they need 5072 bytes"):
        prepare_uefi(tmp_path, UEFI_GUEST, HOST, [tmp_path])


def test_only_a_uefi_guest_needs_firmware(tmp_path):
    assert prepare_uefi(tmp_path, BIOS_GUEST, HOST, []) is None
    assert read_variables(tmp_path) is None
    with pytest.raises(HypervisorError, match="install ovmf"):
        prepare_uefi(tmp_path, UEFI_GUEST, HOST, [])
    with pytest.raises(HypervisorError, match="install qemu-efi-aarch64"):
        prepare_uefi(tmp_path, BIOS_GUEST, replace(HOST, arch="aarch64"), [])


def test_existing_variables_are_kept_and_stay_readable_after_a_change_of_owner(tmp_path):
    describe(tmp_path, "plain")
    guest = tmp_path / "guest"
    prepare_uefi(guest, UEFI_GUEST, HOST, [tmp_path])
    assert read_variables(guest) == TEMPLATE
    (guest / VARIABLES).write_bytes(b"restored")
    (guest / VARIABLES).chmod(0o600)

    prepare_uefi(guest, UEFI_GUEST, HOST, [tmp_path])

    assert read_variables(guest) == b"restored"
    assert (guest / VARIABLES).stat().st_mode & 0o777 == 0o644


def test_variables_of_another_flash_size_are_refused(tmp_path):
    describe(tmp_path, "plain")
    write_variables(tmp_path, b"small")
    with pytest.raises(HypervisorError, match="have 5 bytes, and this node's firmware needs 8"):
        prepare_uefi(tmp_path, UEFI_GUEST, HOST, [tmp_path])


@pytest.mark.parametrize("packed", [b"not zlib", zlib.compress(TEMPLATE)[:-3], zlib.compress(b"short")])
def test_damaged_variables_are_not_taken_in(tmp_path, packed):
    describe(tmp_path, "plain")
    with pytest.raises(HypervisorError, match="UEFI variables"):
        travelling_variables.take_in(tmp_path, packed, find_firmware(HOST, [tmp_path]))
    assert read_variables(tmp_path) is None


def test_flash_full_of_data_is_not_sent_ahead(tmp_path):
    write_variables(tmp_path, os.urandom(PACKED_VARIABLES_BYTES_MAX))
    assert travelling_variables.hand_out(tmp_path) == b""
    with pytest.raises(HypervisorError, match="start it first"):
        travelling_variables.require_sent(tmp_path)
