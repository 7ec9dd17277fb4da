"""A guest's serial port, as a stream of libvirt. The worker's user cannot open the guest's terminal device itself."""

from contextlib import suppress
from typing import Any, Final

from fleet.hypervisor.contract import SerialPort
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused

OPEN_SECONDS: Final = 10.0
READ_BYTES_MAX: Final = 256 * 1024
WOULD_BLOCK: Final = -2  # what a stream returns instead of bytes


class LibvirtSerialPort(SerialPort):
    """It has a connection of its own: libvirtd stops reading a connection while a guest takes no input."""

    def __init__(self, link: LibvirtConnection, uuid: str) -> None:
        self._libvirt = link.libvirt

        def open_stream(_borrowed: Any) -> tuple[Any, Any]:
            connection = link.open()
            domain = link.find(connection, uuid)
            if domain is None or not domain.isActive():
                raise refused("the guest does not run")
            stream = connection.newStream(self._libvirt.VIR_STREAM_NONBLOCK)
            # Without FORCE, a forgotten `virsh console` would keep the guest's owner out.
            domain.openConsole(None, stream, self._libvirt.VIR_DOMAIN_CONSOLE_FORCE)
            return connection, stream

        self._connection, self._stream = link.call(open_stream, OPEN_SECONDS)

    def read(self) -> bytes | None:
        try:
            output = self._stream.recv(READ_BYTES_MAX)
        except self._libvirt.libvirtError:  # libvirt reports the end of a terminal device as an I/O error
            output = b""
        if output and output != WOULD_BLOCK:
            return bytes(output)
        if not self._connection.isAlive():
            raise HypervisorError(Fault.UNREACHABLE, "the connection to libvirt was lost")
        return b"" if output == WOULD_BLOCK else None

    def write(self, data: bytes) -> None:
        with suppress(self._libvirt.libvirtError):  # the next `read` tells what has happened
            self._stream.send(data)

    def close(self) -> None:
        with suppress(self._libvirt.libvirtError):
            self._stream.abort()
        with suppress(self._libvirt.libvirtError):
            self._connection.close()
