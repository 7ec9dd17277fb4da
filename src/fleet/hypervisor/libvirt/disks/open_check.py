"""Lets QEMU open a network disk as it would for a guest, for `fleet node check`."""

from typing import Any, Final
from uuid import uuid4

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.volume import Volume

OPEN_SECONDS: Final = 120.0
_DOMAIN: Final = """
<domain type='qemu'>
  <name>fleet-check-{key}</name>
  <memory unit='MiB'>16</memory>
  <os><type arch='{host.arch}' machine='{host.machine}'>hvm</type></os>
  <devices>
    <disk type='network'>
      <driver name='qemu' type='{volume.format}'/>{volume.network_source}<target dev='vda' bus='virtio'/><readonly/>
    </disk>
  </devices>
</domain>
"""


def failure_to_open(link: LibvirtConnection, volume: Volume) -> str | None:
    """Return libvirt's error. The domain is transient, and runs no instruction."""
    lib = link.libvirt

    def start(connection: Any) -> str | None:
        xml = _DOMAIN.format(key=uuid4().hex[:8], host=link.host(connection), volume=volume)
        try:
            connection.createXML(xml, lib.VIR_DOMAIN_START_PAUSED | lib.VIR_DOMAIN_START_AUTODESTROY).destroy()
        except lib.libvirtError as error:
            return str(error)
        return None

    try:
        return link.call(start, OPEN_SECONDS)
    except HypervisorError as error:
        return error.detail
