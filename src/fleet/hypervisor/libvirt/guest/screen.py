"""A connection to a guest's VNC server. libvirt gives QEMU one end of a socket pair, so no port opens."""

import socket
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import Lane, LibvirtConnection
from fleet.hypervisor.libvirt.xml.display import can_take_vnc, has_display, vnc_index
from fleet.model.display import NoScreen
from fleet.model.driver_errors import refused

OPEN_SECONDS: Final = 10.0


def open_screen(link: LibvirtConnection, uuid: str) -> socket.socket | NoScreen:
    def connect(domain: Any) -> socket.socket | NoScreen | None:
        if not domain.isActive():
            return None
        live = ET.fromstring(domain.XMLDesc(0))  # noqa: S314 - libvirt wrote it
        if not has_display(live):
            return NoScreen.NO_DISPLAY
        index = vnc_index(live)
        if index is None:
            return NoScreen.NEEDS_RESTART if can_take_vnc(live, link.host(domain.connect())) else NoScreen.NO_VNC
        # The API has checked the caller, so the password of an adopted guest's server does not apply.
        screen = socket.socket(fileno=domain.openGraphicsFD(index, link.libvirt.VIR_DOMAIN_OPEN_GRAPHICS_SKIPAUTH))
        screen.setblocking(True)
        screen.set_inheritable(False)
        return screen

    screen = link.on_domain(uuid, connect, OPEN_SECONDS, lane=Lane.GUEST)  # it asks QEMU, which may hang
    if screen is None:
        raise refused("the guest does not run")
    return screen
