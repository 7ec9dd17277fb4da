"""Moving a guest from this host's libvirt to another one's: its memory, its disk, and a definition with paths of there.

libvirt itself carries the move out, also when the process that asked for it dies: the next call finds it under way. A
guest that is off is started without letting its processors run, and moves like any other, which takes its disk along.
"""

from __future__ import annotations

import threading
import time
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qs, urlsplit
from xml.etree import ElementTree as ET

from fleet.hypervisor.connection import Connection
from fleet.hypervisor.contract import Fault, HypervisorError, Progress
from fleet.hypervisor.disk_marks import DiskMarks
from fleet.hypervisor.domain_xml import INTERFACE_SOURCES, NAMESPACE
from fleet.model.domain import MigrationEndpoint
from fleet.model.network import NetworkKind, NodeNetwork

SECONDS_PER_GIB: Final = 800
"""So long a move may take for each GiB of memory and of disk."""
POLL_SECONDS: Final = 0.5
DOWNTIME_MS: Final = 300
DOWNTIME_MS_MAX: Final = 500
DOWNTIME_STEP_MS: Final = 50
DOWNTIME_STEP_SECONDS: Final = 30.0
"""A guest that writes faster than is copied may pause longer after each such step."""
STOP_SECONDS: Final = 60.0
"""So long libvirt may take to end a move that is cancelled."""
SYNCHRONOUS_SINCE: Final = 8_000_000
"""From this version of libvirt on a guest cannot write to its disk faster than is copied."""
TLS: Final = "qemu+tls"
PKI: Final = Path("/etc/pki")
CERTIFICATES: Final = (
    *("CA/cacert.pem", "libvirt/servercert.pem", "libvirt/clientcert.pem"),
    *("qemu/ca-cert.pem", "qemu/server-cert.pem", "qemu/client-cert.pem"),
)
"""Where libvirt and QEMU look for their certificates by default."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Move:
    """One guest's move. `find` returns its domain on a connection, None when it is not here (any more)."""

    connection: Connection
    find: Callable[[Any], Any | None]
    rewrite: Callable[[str], str]
    landing: MigrationEndpoint
    marks: DiskMarks
    running: bool
    shared: bool
    progress: Progress
    cancelled: Callable[[], bool]

    def carry_out(self, gib: float) -> None:
        """Return when the domain has left; `gib` are those of its memory and disk.

        Raises:
            HypervisorError: transient: nothing is known; else the domain is here, as it was.
        """
        began, limit = time.monotonic(), SECONDS_PER_GIB * max(1.0, gib)
        call: Future[None] | None = None
        why_ended: HypervisorError | None = None
        while (job := self.connection.call(self._job)) is not None:
            elapsed = time.monotonic() - began
            why_ended = why_ended or self._end(elapsed, limit)
            if job:
                self.progress(_how_far(job))
                self._tell(partial(self._steer, elapsed=elapsed, ends=why_ended is not None))
            elif call is None and why_ended is None:
                call = self._start(limit)
            elif call is None or call.done():
                failure = why_ended or (None if call is None else call.exception())
                if failure is not None and self.connection.call(self._restore):
                    raise failure
                return  # it has left since the last look
            if call is None:
                time.sleep(POLL_SECONDS)
            else:
                wait([call], POLL_SECONDS)

    def _end(self, elapsed: float, limit: float) -> HypervisorError | None:
        """Return why the move has to end."""
        if self.cancelled():
            return HypervisorError(Fault.CANCELLED, "cancelled")
        if elapsed <= limit:
            return None
        detail = f"the guest was not copied within {limit:.0f} s: it changes too fast, or the network is too slow"
        return HypervisorError(Fault.REFUSED, detail)

    @staticmethod
    def _steer(domain: Any, *, elapsed: float, ends: bool) -> None:
        if ends:
            domain.abortJob()
        else:
            longer = int(elapsed // DOWNTIME_STEP_SECONDS) * DOWNTIME_STEP_MS
            domain.migrateSetMaxDowntime(min(DOWNTIME_MS_MAX, DOWNTIME_MS + longer))

    def _job(self, connection: Any) -> Mapping[str, Any] | None:
        """Return the figures of the move under way, empty without one; None: the domain is not here."""
        domain = self.find(connection)
        if domain is None:
            return None
        try:
            stats: Mapping[str, Any] = domain.jobStats()
        except self.connection.libvirt.libvirtError:
            if not connection.isAlive():
                raise
            return {}  # it is off, or has just left
        return stats if stats["type"] != self.connection.libvirt.VIR_DOMAIN_JOB_NONE else {}

    def _tell(self, act: Callable[[Any], object]) -> None:
        """Influence the move under way; it may have ended meanwhile, which the next look shows."""

        def tell(connection: Any) -> None:
            if (domain := self.find(connection)) is not None:
                act(domain)

        with suppress(HypervisorError):
            self.connection.call(tell)

    def _start(self, seconds: float) -> Future[None]:
        """Let libvirt move the guest, in a thread of its own."""
        answer: Future[None] = Future()

        def run() -> None:
            try:
                answer.set_result(self.connection.call(self._migrate, seconds + STOP_SECONDS))
            except HypervisorError as error:
                # Where the guest is, its domain tells; this only says why.
                answer.set_exception(HypervisorError(error.fault, error.detail, transient=False))

        threading.Thread(target=run, name="migration", daemon=True).start()
        return answer

    def _migrate(self, connection: Any) -> None:
        lib = self.connection.libvirt
        domain = self.find(connection)
        if domain is None:
            return
        self.marks.sending(self.landing.uri, shared=self.shared)
        if not domain.isActive():
            if self.running:
                raise HypervisorError(Fault.REFUSED, "the guest has just stopped")
            domain.createWithFlags(lib.VIR_DOMAIN_START_PAUSED)
        flags = (
            lib.VIR_MIGRATE_LIVE
            | lib.VIR_MIGRATE_PEER2PEER
            | lib.VIR_MIGRATE_PERSIST_DEST
            | lib.VIR_MIGRATE_UNDEFINE_SOURCE
            | lib.VIR_MIGRATE_AUTO_CONVERGE
        )
        if not self.shared:
            flags |= lib.VIR_MIGRATE_NON_SHARED_INC
        if not self.shared and connection.getLibVersion() >= SYNCHRONOUS_SINCE:
            flags |= lib.VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES
        if domain.state()[0] == lib.VIR_DOMAIN_PAUSED:
            flags |= lib.VIR_MIGRATE_PAUSED
        parameters = {
            lib.VIR_MIGRATE_PARAM_DEST_XML: self.rewrite(domain.XMLDesc(lib.VIR_DOMAIN_XML_MIGRATABLE)),
            lib.VIR_MIGRATE_PARAM_PERSIST_XML: self.rewrite(
                domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_MIGRATABLE)
            ),
        }
        address = urlsplit(self.landing.uri)
        if address.scheme == TLS:
            flags |= lib.VIR_MIGRATE_TLS
            # By default QEMU would connect to the destination's own host name, which may not resolve here.
            parameters[lib.VIR_MIGRATE_PARAM_URI] = f"tcp://{address.netloc.removesuffix(f':{address.port}')}"
            with suppress(ValueError):  # with a host name, QEMU listens on all addresses
                parameters[lib.VIR_MIGRATE_PARAM_LISTEN_ADDRESS] = str(ip_address(address.hostname or ""))
        else:
            [libvirtd] = parse_qs(address.query)["socket"]
            # The path of a socket has at most 107 bytes.
            socket = Path(libvirtd).with_name(urlsafe_b64encode(domain.UUID()).decode().rstrip("="))
            parameters[lib.VIR_MIGRATE_PARAM_URI] = f"unix://{socket}"
            if self.shared:
                # libvirt takes no local folder for shared. Hosts on one machine have one page cache, so this is safe.
                flags |= lib.VIR_MIGRATE_UNSAFE
            else:
                parameters[lib.VIR_MIGRATE_PARAM_DISKS_URI] = f"unix://{socket}.d"
        domain.migrateToURI3(self.landing.uri, parameters, flags)

    def _restore(self, connection: Any) -> bool:
        """Leave the guest as it was: libvirt may leave it paused, and one that was off was only started to move.

        False: it is not here any more.
        """
        lib = self.connection.libvirt
        domain = self.find(connection)
        if domain is None:
            return False
        state, reason = domain.state()
        if state == lib.VIR_DOMAIN_PAUSED and not self.running:
            domain.destroy()
        elif (state, reason) == (lib.VIR_DOMAIN_PAUSED, lib.VIR_DOMAIN_PAUSED_MIGRATION):
            domain.resume()
        return True


def missing_certificates(uri: str) -> list[str]:
    """Return the certificate files that a node with this migration URI lacks."""
    address = urlsplit(uri)
    if address.scheme != TLS:
        return []
    paths = [PKI / name for name in CERTIFICATES]
    if folders := parse_qs(address.query).get("pkipath"):
        # The other places are then in libvirt's configuration, which the worker cannot read.
        paths = [Path(folders[0], name) for name in ("cacert.pem", "clientcert.pem")]
    missing = []
    for path in paths:
        with suppress(PermissionError):  # a folder that is closed to the worker may still be open to libvirt
            if not path.exists():
                missing.append(str(path))
    return missing


def moved_definition(
    xml: str, folders: Mapping[str, str], here: Sequence[NodeNetwork], there: Mapping[str, tuple[str, str]]
) -> str:
    """Return a definition as it has to be on the other node. `folders` are those of there by those of here.

    Raises:
        HypervisorError: the other node lacks a network.
    """
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    for element in domain.iter():
        if path := element.get("file"):
            element.set("file", _moved_path(path, folders))
    for name in ("os/kernel", "os/initrd"):
        if (boot := domain.find(name)) is not None and boot.text:
            boot.text = _moved_path(boot.text, folders)
    forwarded_from = ""
    for interface in domain.iterfind("devices/interface"):
        kind, source = _network_there(interface, here, there)
        interface.set("type", INTERFACE_SOURCES[kind])
        for element in interface.findall("source"):
            interface.remove(element)
        if kind != NetworkKind.USER:
            ET.SubElement(interface, "source", {INTERFACE_SOURCES[kind]: source})
        else:
            forwarded_from = forwarded_from or source
    if (own := domain.find(f"metadata/{{{NAMESPACE}}}instance")) is not None:
        own.set("forwarded_from", forwarded_from)
    return ET.tostring(domain, encoding="unicode")


def _network_there(
    interface: ET.Element, here: Sequence[NodeNetwork], there: Mapping[str, tuple[str, str]]
) -> tuple[NetworkKind, str]:
    """Return the network of the same name; the default one where that has another name there."""
    found = interface.find("source")
    sources = set() if found is None else set(found.attrib.values())
    for network in here:
        same_kind = interface.get("type") == INTERFACE_SOURCES[network.kind]
        if same_kind and (network.kind == NetworkKind.USER or network.source in sources):
            name = network.name if network.name in there or network is not here[0] else next(iter(there), "")
            if name in there:
                kind, source = there[name]
                return NetworkKind(kind), source
            raise HypervisorError(Fault.REFUSED, f"the other node has no network {network.name}")
    raise HypervisorError(Fault.REFUSED, f"the guest is on a network that NODE_NETWORKS does not name: {sources}")


def _moved_path(path: str, folders: Mapping[str, str]) -> str:
    for here, there in folders.items():
        if Path(path).is_relative_to(here):
            return str(Path(there) / Path(path).relative_to(here))
    return path


def _how_far(job: Mapping[str, Any]) -> str:
    total = job.get("data_total", 0)
    return f"copying: {(total - job.get('data_remaining', total)) * 100 // total} %" if total else "copying"
