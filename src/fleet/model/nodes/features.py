"""What a host can do that another may not, because of its hardware, its packages or its privileges."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final


class Feature(StrEnum):
    UEFI = "uefi"
    SECURE_BOOT = "secure_boot"  # has the firmware for it, and variables with enrolled keys
    TPM = "tpm"
    GUEST_OS = "guest_os"  # gives a Windows guest its enlightenments, which only x86 has
    SATA = "sata"
    E1000E = "e1000e"
    VMXNET3 = "vmxnet3"
    CLOCK = "clock"  # runs a guest's clock in a time zone
    SNAPSHOTS = "snapshots"  # its libvirt has backup jobs
    IO_THREAD = "io_thread"  # its QEMU can serve a snapshot of a disk that is on an I/O thread
    FILTER = "filter"  # its libvirt can keep a guest from sending with foreign addresses
    NETWORK_LIMITS = "network_limits"  # its libvirt can limit the rate of a guest's interfaces


FEATURES: Final = frozenset(Feature)
DEVICE_FEATURES: Final = (
    Feature.GUEST_OS,
    Feature.SATA,
    Feature.E1000E,
    Feature.VMXNET3,
    Feature.CLOCK,
    Feature.SECURE_BOOT,
    Feature.TPM,
)
"""A migration needs those of the present domain too. A new domain needs only those of the instance's record."""

_IN_WORDS: Final = {
    Feature.UEFI: "the UEFI firmware (package ovmf)",
    Feature.SECURE_BOOT: "the Secure Boot firmware (package ovmf)",
    Feature.TPM: "a TPM (swtpm and the helper sf-tpm)",
    Feature.GUEST_OS: "the devices for Windows",
    Feature.SATA: "SATA",
    Feature.E1000E: "the network card e1000e",
    Feature.VMXNET3: "the network card vmxnet3",
    Feature.CLOCK: "time zones (package tzdata)",
    Feature.SNAPSHOTS: "snapshots (libvirt 7.2 or newer)",
    Feature.IO_THREAD: "a QEMU whose I/O threads can serve a snapshot",
    Feature.FILTER: "libvirt's network filters",
    Feature.NETWORK_LIMITS: "limits on network rates (a privileged libvirt)",
}


def lacking_in_words(features: Iterable[Feature]) -> str:
    """Name what a node needs to get these features."""
    return " and ".join(_IN_WORDS[feature] for feature in sorted(features))
