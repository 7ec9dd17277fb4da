"""What a node offers of its QEMU's devices."""

from dataclasses import replace

from fleet.hypervisor.libvirt.device_models import device_features
from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.model.nodes.features import Feature

HOST = Host(version="", domain_type="kvm", arch="x86_64", max_vcpus=1, has_sata=True)
CARDS = {Feature.E1000E, Feature.VMXNET3}


def test_card_that_qemu_does_not_list_is_not_offered(tmp_path):
    qemu = tmp_path / "qemu"
    qemu.write_text("""#!/bin/sh\necho 'name "e1000e", bus PCI, desc "Intel 82574L GbE Controller"'\n""")
    qemu.chmod(0o755)

    assert CARDS.intersection(device_features(replace(HOST, emulator=str(qemu)))) == {Feature.E1000E}
    assert CARDS.issubset(device_features(replace(HOST, emulator=str(tmp_path / "out of reach"))))


def test_arm64_offers_only_the_clock():
    assert set(device_features(replace(HOST, arch=AARCH64))) == {Feature.CLOCK}
    assert Feature.SATA not in device_features(replace(HOST, has_sata=False))
