"""A connection to a guest's VNC server. libvirt gives QEMU one end of a socket pair, so no port opens."""

import socket
from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.xml.display import can_take_vnc, has_display, vnc_index
from fleet.model.console.display import NoScreen
from fleet.model.console.screen_limits import OPEN_SCREEN_SECONDS
from fleet.model.domains.driver_errors import refused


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
        require_no_transfer(link.libvirt, domain)
        # The API has checked the caller, so the password of an adopted guest's server does not apply.
        screen = socket.socket(fileno=domain.openGraphicsFD(index, link.libvirt.VIR_DOMAIN_OPEN_GRAPHICS_SKIPAUTH))
        screen.setblocking(True)
        screen.set_inheritable(False)
        return screen

    screen = link.on_domain(uuid, connect, OPEN_SCREEN_SECONDS, lane=LibvirtLane.GUEST)  # it asks QEMU, which may hang
    if screen is None:
        raise refused("the guest does not run")
    return screen


def require_no_transfer(libvirt: Any, domain: Any) -> None:
    """While libvirt sends a guest's memory, it holds a new viewer or a key back for up to 30 s.

    That call would keep its place in the lane, and the key could arrive late. `controlInfo` does not show such a job.
    """
    operation = domain.jobStats().get("operation")
    if operation == libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT:
        raise refused("the guest is migrating; until that ends, only screenshots and a screen that is open work")
    if operation == libvirt.VIR_DOMAIN_JOB_OPERATION_SAVE:
        raise refused("the guest is going to sleep")
