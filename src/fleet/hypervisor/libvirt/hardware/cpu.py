"""Reads the CPU features of a node and of its guests, and turns shared features into a guest's processor.

libvirt knows the features only on x86.
"""

from typing import Any, Final, NamedTuple
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.host import TEST, Host
from fleet.hypervisor.libvirt.xml.cpu import LONG_MODE, OPTIONAL, PLAIN_MODEL, needs_no_feature, put_model
from fleet.hypervisor.libvirt.xml.elements import remove
from fleet.model.domains.cpu_features import EMULATED, KVM
from fleet.model.domains.shared_cpu import SharedCpu

CACHED_MAX: Final = 1024
# Only libvirt 10 and newer name the details of nested virtualization, so an older node would seem to lack them.
_NOT_COMPARED: Final = "vmx-"
_HOST_MODEL: Final = ""
_CUSTOM: Final = "cpu[@mode='custom'][model]"


class GuestCpu(NamedTuple):
    """See the fields of `GuestInfo`."""

    features: tuple[str, ...] = ()
    model: str = ""
    is_flexible: bool = False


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

    def of_guest(self, domain: Any) -> GuestCpu:
        connection = domain.connect()
        if self._link.host(connection).domain_type == TEST or self._link.definition(domain).domain.adopted:
            return GuestCpu()
        stored = _parsed(domain.XMLDesc(self._link.libvirt.VIR_DOMAIN_XML_INACTIVE))
        model = stored.findtext(f"{_CUSTOM}/model", "")
        if domain.isActive():
            live = _parsed(domain.XMLDesc(0))
            is_carried = live.findtext("cpu/model") == PLAIN_MODEL and model not in {"", PLAIN_MODEL}
            if not is_carried:  # the processor of `with_plain_cpu` says nothing about the guest's
                return GuestCpu(self._seen(connection, live), model)
        elif domain.hasManagedSaveImage():
            return GuestCpu(self._seen(connection, _parsed(domain.managedSaveGetXMLDesc(0))), model)
        domain_type = stored.get("type", "")
        accelerator = {KVM} if domain_type == KVM else set()
        cpu = stored.find(_CUSTOM)
        if cpu is None:
            return GuestCpu(tuple(accelerator))
        if needs_no_feature(cpu):
            wanted = {_prefix(domain_type) + feature.attrib["name"] for feature in cpu.iterfind(OPTIONAL)}
            return GuestCpu(tuple(sorted(wanted | accelerator)), model, is_flexible=True)
        remove(cpu, OPTIONAL)
        return GuestCpu(self._seen(connection, stored), model)

    def with_shared_cpu(self, connection: Any, xml: str, shared: SharedCpu) -> str:
        """Give a definition exactly the shared features."""
        domain = _parsed(xml)
        cpu = domain.find("cpu")
        if cpu is None:
            return xml
        domain_type = domain.attrib["type"]
        model = self._base_of(connection, domain_type, shared)
        unshared = self._in_model(connection, domain_type, model).difference(shared.features)
        put_model(cpu, model, optional=shared.features, disabled=unshared)
        return ET.tostring(domain, encoding="unicode")

    def _base_of(self, connection: Any, domain_type: str, shared: SharedCpu) -> str:
        """Return the model that is most like the hosts: a guest's kernel chooses some defences by the model."""
        mode = self._host_model(connection, domain_type)
        own = PLAIN_MODEL if mode is None else mode.findtext("model", PLAIN_MODEL)
        if shared.models is None or own in shared.models:
            return own
        likeness = {}
        for model in shared.models:
            features = self._in_model(connection, domain_type, model)
            if LONG_MODE in features:
                likeness[model] = len(features.intersection(shared.features))
        return max(likeness, key=likeness.__getitem__, default=PLAIN_MODEL)

    def _in_model(self, connection: Any, domain_type: str, model: str) -> set[str]:
        cpu = ET.Element("cpu")
        put_model(cpu, model)
        return {name.removeprefix(EMULATED) for name in self._expanded(connection, domain_type, _model_xml(cpu))}

    def _seen(self, connection: Any, definition: ET.Element) -> tuple[str, ...]:
        """Return what another node must offer to take the guest of this definition."""
        domain_type = definition.get("type", "")
        features = self._expanded(connection, domain_type, _HOST_MODEL)
        # At a start, libvirt replaces `host-model` by a named model and the features that QEMU has really enabled.
        if (cpu := definition.find(_CUSTOM)) is not None:
            # QEMU adds some features to every guest that no host model lists.
            features = features & self._expanded(connection, domain_type, _model_xml(cpu))
        if domain_type == KVM:
            features = features | {KVM}
        return tuple(sorted(features))

    def _host_model(self, connection: Any, domain_type: str) -> ET.Element | None:
        host = self._link.host(connection)
        xml = connection.getDomainCapabilities(None, host.arch, host.machine, domain_type)
        return _parsed(xml).find("cpu/mode[@name='host-model'][model]")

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
            mode = self._host_model(connection, domain_type)
            if mode is None:
                return frozenset()
            model_xml = _model_xml(mode)
        flags = lib.VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES | lib.VIR_CONNECT_BASELINE_CPU_MIGRATABLE
        expanded = _parsed(connection.baselineHypervisorCPU(*hypervisor, [model_xml], flags))
        names = [feature.attrib["name"] for feature in expanded.iterfind("feature[@policy='require']")]
        return frozenset(_prefix(domain_type) + name for name in names if not name.startswith(_NOT_COMPARED))


def _parsed(xml: str) -> ET.Element:
    return ET.fromstring(xml)  # noqa: S314 - libvirt or fleet wrote it


def _prefix(domain_type: str) -> str:
    return "" if domain_type == KVM else EMULATED


def _model_xml(cpu: ET.Element) -> str:
    model = ET.Element("cpu", mode="custom", match="exact")
    model.extend(part for part in cpu if part.tag in {"model", "vendor", "feature"})
    return ET.tostring(model, encoding="unicode")
