"""Which of the devices in a guest's `VirtualHardware` this node's QEMU offers."""

import re
import subprocess
from functools import cache
from typing import Final

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.guest_devices import ZONES
from fleet.model.nodes.features import Feature
from fleet.telemetry import get_logger

LIST_SECONDS: Final = 30
_CARDS: Final = (Feature.E1000E, Feature.VMXNET3)  # each has QEMU's name for the device

_log = get_logger(__name__)


def device_features(host: Host) -> list[Feature]:
    features = []
    if (ZONES / "UTC").is_file():
        features.append(Feature.CLOCK)
    if host.arch == "x86_64":
        features.append(Feature.GUEST_OS)
        if host.has_sata:
            features.append(Feature.SATA)
        features += _cards_of(host)
    return features


@cache
def _cards_of(host: Host) -> tuple[Feature, ...]:
    """libvirt does not say which cards QEMU has, and some distributions leave out vmxnet3.

    A worker may be unable to run QEMU, as in a container. It then assumes QEMU's default build, which has both.
    """
    if not host.emulator:
        return _CARDS
    command = [host.emulator, "-device", "help"]
    try:
        listing = subprocess.run(command, capture_output=True, text=True, timeout=LIST_SECONDS, check=True).stdout
    except (OSError, subprocess.SubprocessError) as error:
        _log.info("qemu.devices_not_listed", reason=str(error))
        return _CARDS
    names = re.findall(r'^name "([^"]+)"', listing, re.MULTILINE)
    return tuple(card for card in _CARDS if card in names)
