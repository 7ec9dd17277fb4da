"""What a worker can do beyond the oldest supported release, and what an instance or an operation may need of it."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final


class Feature(StrEnum):
    """Reports and requests hold plain strings, so that a release can read the features of a newer one."""

    UEFI = "uefi"  # boots guests with UEFI, and takes their variables along
    ADDRESSES = "addresses"  # gives a guest the MAC and IP addresses that the API names
    USER_MAC = "user_mac"  # gives a guest a named MAC address on a `user` network too
    GATEWAY_ROUTES = "gateway_routes"  # gives a guest host routes to a gateway outside its subnets
    DNS_SEARCH = "dns_search"  # gives a guest the search domains of its request
    INTERFACES = "interfaces"  # gives a guest automatic addresses, and changes the networks of a stopped one
    FILTER = "filter"  # its libvirt can keep a guest from sending with foreign addresses
    PORTABLE_SEED = "portable_seed"  # writes seeds of version 5, and has the filters that belong to them
    NEW_MACHINE_ID = "new_machine_id"  # writes the seed that gives a clone its own /etc/machine-id
    IDENTITY = "identity"  # gives a recreated guest the MAC addresses and the cloud-init id of its original
    SNAPSHOTS = "snapshots"  # takes and restores them, and runs guests whose disk has no base
    PARTIAL_RESTORE = "partial_restore"  # installs only some disks of a snapshot
    INCREMENTS = "increments"  # installs a disk that is stored as a chain of increments
    REVIVE = "revive"  # makes a guest anew from the disks that it still has, and a snapshot
    ATTACH = "attach"
    SCREEN = "screen"  # serves a guest's display through VNC, takes screenshots, and presses keys
    RESCUE = "rescue"  # boots a guest from a temporary disk
    DRIVES = "drives"  # gives a guest its `virtual_hardware`, and the discs in its drives
    HARD_REBOOT = "hard_reboot"
    RESTART = "restart"  # tells a crash or a panic from a shutdown
    SHUTDOWN_TIMEOUT = "shutdown_timeout"  # waits for a guest as long as asked, and reports a power cut
    CUSTOM_RESOURCES = "custom_resources"  # reads requests that have some, and writes their changes into the domain
    HARDWARE = "hardware"  # gives guests cores, huge pages and devices, and replaces the devices of a stopped one
    LEFTOVERS = "leftovers"  # lists and purges the files in its pools, and sets a dropped disk aside
    MIGRATION_LIMITS = "migration_limits"  # limits the bandwidth of a migration, and finishes it on request
    DISK_LIMITS = "disk_limits"  # limits the operations and the rate of a guest's disks
    NETWORK_LIMITS = "network_limits"  # limits the rate of a guest's interfaces, which needs a privileged libvirt
    MOVE_DISK = "move_disk"  # moves a disk to another pool
    DATA_DISKS = "data_disks"  # knows storage pools, and carries all disks of a guest through every operation
    ROOT_POOL = "root_pool"  # keeps a root disk, with the UEFI variables, in any pool
    MACHINE_CHANGE = "machine_change"  # sends a stopped guest away with another machine type
    END_GUESTS = "end_guests"  # ends the QEMU of lost instances without their storage, and proves that
    IO_THREAD = "io_thread"  # its QEMU can serve a snapshot of a disk that is on an I/O thread
    GUEST_OS = "guest_os"  # gives a Windows guest its enlightenments, and keeps its machine type
    SATA = "sata"  # puts a guest's disks on SATA
    E1000E = "e1000e"  # its QEMU has this network card
    VMXNET3 = "vmxnet3"  # its QEMU has this network card
    CLOCK = "clock"  # runs a guest's clock in a time zone
    SERIAL = "serial"  # gives a guest a serial number in its SMBIOS
    SECURE_BOOT = "secure_boot"  # has the firmware for Secure Boot, and variables with enrolled keys
    TPM = "tpm"  # has swtpm, and takes the state of a guest's TPM along


DEVICE_FEATURES: Final = (
    Feature.GUEST_OS,
    Feature.SATA,
    Feature.E1000E,
    Feature.VMXNET3,
    Feature.CLOCK,
    Feature.SERIAL,
    Feature.SECURE_BOOT,
    Feature.TPM,
)
"""A migration needs those of the present domain too. A new domain needs only those of the instance's record."""

# For the other features, an upgrade of the worker is enough.
_OF_THE_HOST: Final[dict[str, str]] = {
    Feature.UEFI: "the UEFI firmware (package ovmf)",
    Feature.SECURE_BOOT: "the Secure Boot firmware (package ovmf)",
    Feature.TPM: "a TPM (swtpm and the helper sf-tpm)",
    Feature.SATA: "SATA",
    Feature.E1000E: "the network card e1000e",
    Feature.VMXNET3: "the network card vmxnet3",
    Feature.GUEST_OS: "the devices for Windows",
}


def lacking_in_words(features: Iterable[str]) -> str:
    """Name what a node needs to get these features."""
    names = sorted(features)
    if Feature.DRIVES in names:  # its worker is older than any choice of hardware, so the host may have the rest
        names = [name for name in names if name not in _OF_THE_HOST]
    words = [_OF_THE_HOST[name] for name in names if name in _OF_THE_HOST]
    of_worker = [f"`{name}`" for name in names if name not in _OF_THE_HOST]
    if of_worker:
        words.append(f"a newer worker (for {', '.join(of_worker)})")
    return " and ".join(words)
