"""Reads the CPU features of a node and of its guests, for `model/domains/cpu_features.py`. libvirt
knows them only on x86.
"""

from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.host import TEST, Host
from fleet.model.domains.cpu_features import EMULATED, KVM

PLAIN_MODEL: Final = "qemu64"  # every x86 host can run it
CACHED_MAX: Final = 256
# Only libvirt 10 and newer name the details of nested virtualization, so an older node would seem to lack them.
_NOT_COMPARED: Final = "vmx-"
_HOST_MODEL: Final = ""


class CpuFeatures:
    """Its methods may block, so use them only inside `LibvirtConnection.call`."""

    def __init__(self, link: LibvirtConnection) -> None:
        self._link = link
        self._cache: dict[tuple[Host, str, str], frozenset[str]] = {}

    def of_node(self, connection: Any) -> tuple[str, ...]:
        """Empty: unknown."""
        host = self._link.host(connection)
        features = self._expanded(connection, host.domain_type, _HOST_MODEL)
        if features and host.domain_type == KVM:
            features = features | {KVM} | self._expanded(connection, "qemu", _HOST_MODEL)
        return tuple(sorted(features))

    def of_guest(self, domain: Any) -> tuple[str, ...]:
        """Return what another node must offer to take the guest as it is now."""
        connection = domain.connect()
        if self._link.host(connection).domain_type == TEST or self._link.definition(domain).domain.adopted:
            return ()
        is_active = domain.isActive()
        is_saved = not is_active and domain.hasManagedSaveImage()
        xml = domain.managedSaveGetXMLDesc(0) if is_saved else domain.XMLDesc(0)
        definition = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
        domain_type = definition.get("type", "")
        features = self._expanded(connection, domain_type, _HOST_MODEL)
        # At a start, libvirt replaces `host-model` by a named model and the features that QEMU has really enabled.
        if (cpu := definition.find("cpu[@mode='custom'][model]")) is not None:
            # QEMU adds some features to every guest that no host model lists.
            features = features & self._expanded(connection, domain_type, _model_xml(cpu))
        elif not is_active and not is_saved:
            features = frozenset()
        if domain_type == KVM:
            features = features | {KVM}
        return tuple(sorted(features))

    def _expanded(self, connection: Any, domain_type: str, model_xml: str) -> frozenset[str]:
        host = self._link.host(connection)
        if host.arch != "x86_64" or host.domain_type == TEST:
            return frozenset()
        key = (host, domain_type, model_xml)
        features = self._cache.get(key)
        if features is None:
            try:
                features = self._ask(connection, host, domain_type, model_xml)
            except self._link.libvirt.libvirtError:
                if not connection.isAlive():
                    raise
                return frozenset()  # libvirt itself still compares before it copies anything
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            self._cache[key] = features
        return features

    def _ask(self, connection: Any, host: Host, domain_type: str, model_xml: str) -> frozenset[str]:
        lib = self._link.libvirt
        hypervisor = (None, host.arch, host.machine, domain_type)
        if model_xml == _HOST_MODEL:
            offer = ET.fromstring(connection.getDomainCapabilities(*hypervisor))  # noqa: S314 - libvirt wrote it
            mode = offer.find("cpu/mode[@name='host-model'][model]")
            if mode is None:
                return frozenset()
            model_xml = _model_xml(mode)
        flags = lib.VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES | lib.VIR_CONNECT_BASELINE_CPU_MIGRATABLE
        expanded = ET.fromstring(connection.baselineHypervisorCPU(*hypervisor, [model_xml], flags))  # noqa: S314
        names = [feature.attrib["name"] for feature in expanded.iterfind("feature[@policy='require']")]
        prefix = "" if domain_type == KVM else EMULATED
        return frozenset(prefix + name for name in names if not name.startswith(_NOT_COMPARED))


def _model_xml(cpu: ET.Element) -> str:
    model = ET.Element("cpu", mode="custom", match="exact")
    model.extend(part for part in cpu if part.tag in {"model", "vendor", "feature"})
    return ET.tostring(model, encoding="unicode")


def with_plain_cpu(xml: str) -> str:
    """Rewrite the definition of a stopped guest for the paused start that carries it to another node.

    With the CPU of this host, it could not arrive on an older one, although it would boot there.
    """
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    cpu = domain.find("cpu")
    if cpu is None or cpu.get("mode") == "custom" or domain.find("os/type[@arch='x86_64']") is None:
        return xml
    cpu.attrib = {"mode": "custom", "match": "exact", "check": "none"}
    cpu[:] = [part for part in cpu if part.tag in {"topology", "numa", "maxphysaddr"}]
    ET.SubElement(cpu, "model", fallback="forbid").text = PLAIN_MODEL
    ET.SubElement(cpu, "feature", policy="disable", name="svm")
    return ET.tostring(domain, encoding="unicode")
