"""The bridges of this host."""

import errno
from pathlib import Path
from typing import Final

DEVICES: Final = Path("/sys/class/net")
UPLINK_ALIAS: Final = "fleet uplink "  # the role gives a bridge this alias, followed by the name of its port or VLAN


def is_bridge(name: str, devices: Path = DEVICES) -> bool:
    return (devices / name / "bridge").is_dir()


def missing_uplink(bridge: str, devices: Path = DEVICES) -> str | None:
    """Return the link that the bridge's alias names, if the bridge lacks it. Other bridges may have no uplink."""
    uplink = _named_uplink(bridge, devices)
    if uplink is None:
        return None
    return None if (devices / bridge / "brif" / uplink).exists() else uplink


def uplinks_without_carrier(bridge: str, devices: Path = DEVICES) -> list[str]:
    """Return the uplinks of a bridge if none has a carrier. The bridge's own carrier is up while it has a guest."""
    try:
        ports = sorted(port.name for port in (devices / bridge / "brif").iterdir())
    except OSError:  # there is no such bridge
        return []
    named = _named_uplink(bridge, devices)
    if named is None:
        uplinks = [port for port in ports if _leads_to_hardware(devices / port)]
    else:
        uplinks = [port for port in ports if port == named]
    return [] if any(_has_carrier(devices / uplink) for uplink in uplinks) else uplinks


def _named_uplink(bridge: str, devices: Path) -> str | None:
    try:
        alias = (devices / bridge / "ifalias").read_text(errors="replace").strip()
    except OSError:  # there is no such bridge
        return None
    return alias.removeprefix(UPLINK_ALIAS) if alias.startswith(UPLINK_ALIAS) else None


def _leads_to_hardware(link: Path) -> bool:
    """A card has a device, and a bond or a VLAN has lower links. A guest's port has neither."""
    try:
        return any(entry.name == "device" or entry.name.startswith("lower_") for entry in link.iterdir())
    except OSError:  # its guest has just stopped
        return False


def _has_carrier(link: Path) -> bool:
    try:
        return (link / "carrier").read_text().strip() == "1"
    except OSError as error:
        return error.errno != errno.EINVAL  # the kernel's answer for a link that is set down
