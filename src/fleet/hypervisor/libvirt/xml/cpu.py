"""The model and the features of a guest's processor.

fleet asks for features with the policy `optional`. At each start, libvirt requires those that the host has, and turns
the others off. So a guest still boots after new microcode has taken a feature away, and a migration needs what it saw.
"""

from collections.abc import Iterable
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.hypervisor.libvirt.xml.elements import add, remove
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.shared_cpu import COMMON, HOST_MODEL, MODES

PLAIN_MODEL: Final = "qemu64"  # every x86 host can run it
LONG_MODE: Final = "lm"  # the feature of every 64-bit processor
EMULATED_ARM_MODEL: Final = "cortex-a57"  # every supported QEMU has it, whereas `maximum` grows with each release
OPTIONAL: Final = "feature[@policy='optional']"


def add_cpu(domain: ET.Element, spec: DomainSpec, host: Host) -> None:
    """On x86, `common` is the host's model until `put_model` replaces it."""
    cpu = add(domain, "cpu")
    if host.arch == AARCH64 and host.domain_type == "kvm":  # it has no host model, and KVM runs no named one
        cpu.set("mode", "host-passthrough")
    elif host.arch == AARCH64 and spec.cpu_model == COMMON:
        put_model(cpu, EMULATED_ARM_MODEL)
    elif host.arch == AARCH64:
        cpu.set("mode", "maximum")
    elif spec.cpu_model in {COMMON, HOST_MODEL}:
        cpu.set("mode", HOST_MODEL)
    elif spec.cpu_model in MODES:
        cpu.attrib.update(mode=spec.cpu_model, migratable="on")
    else:
        put_model(cpu, spec.cpu_model, optional=spec.cpu_controls)


def put_model(cpu: ET.Element, model: str, *, optional: Iterable[str] = (), disabled: Iterable[str] = ()) -> None:
    cpu.attrib = {"mode": "custom", "match": "exact"}
    remove(cpu, "model", "vendor", "feature")
    add(cpu, "model", text=model, fallback="forbid")
    for name in sorted(optional):
        add(cpu, "feature", policy="optional", name=name)
    for name in sorted(disabled):
        add(cpu, "feature", policy="disable", name=name)


def needs_no_feature(cpu: ET.Element) -> bool:
    """Whether even the features of its model are optional, as those of a shared processor are."""
    return cpu.find(f"{OPTIONAL}[@name='{LONG_MODE}']") is not None


def with_plain_cpu(xml: str) -> str:
    """Rewrite the definition of a stopped guest for the paused start that carries it to another node.

    With the features of this host, it could not arrive on an older one, although it would boot there.
    """
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    cpu = domain.find("cpu")
    if cpu is None or domain.find("os/type[@arch='x86_64']") is None:
        return xml
    if cpu.get("mode") == "custom" and not needs_no_feature(cpu):
        remove(cpu, OPTIONAL)
    else:
        cpu[:] = [part for part in cpu if part.tag in {"topology", "numa", "maxphysaddr"}]
        put_model(cpu, PLAIN_MODEL, disabled=["svm"])
        cpu.set("check", "none")
    return ET.tostring(domain, encoding="unicode")
