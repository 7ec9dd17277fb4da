"""The processor in a definition, and in the paused start that carries a stopped guest."""

from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.cpu import add_cpu, put_model, with_plain_cpu
from fleet.model.domains.domain_spec import DomainSpec


def domain_with(arch="x86_64", domain_type="kvm", **fields):
    domain = ET.fromstring(f"<domain><os><type arch='{arch}'/></os></domain>")
    spec = DomainSpec(uuid="u", name="web", cpus=1, memory_mb=64, disk_gb=1, **fields)
    add_cpu(domain, spec, Host(version="", domain_type=domain_type, arch=arch, max_vcpus=1))
    return domain


def processor(domain):
    features = {feature.get("name"): feature.get("policy") for feature in domain.iterfind("cpu/feature")}
    return domain.findtext("cpu/model") or domain.find("cpu").get("mode"), features


def carrier_of(domain):
    return ET.fromstring(with_plain_cpu(ET.tostring(domain, encoding="unicode")))


def test_named_model_has_the_controls_but_travels_without_them():
    domain = domain_with(cpu_model="EPYC", cpu_controls=("ibpb",))

    assert processor(domain) == ("EPYC", {"ibpb": "optional"})
    assert processor(carrier_of(domain)) == ("EPYC", {})


def test_shared_processor_travels_as_the_plain_one():
    domain = domain_with(cpu_model="common")
    put_model(domain.find("cpu"), "EPYC", optional=["lm", "avx2"], disabled=["rdseed"])

    assert processor(carrier_of(domain)) == ("qemu64", {"svm": "disable"})


@pytest.mark.parametrize(
    ("domain_type", "setting", "expected"),
    [("kvm", "common", "host-passthrough"), ("qemu", "common", "cortex-a57"), ("qemu", "EPYC", "maximum")],
)
def test_arm64_has_no_processor_of_x86(domain_type, setting, expected):
    domain = domain_with("aarch64", domain_type, cpu_model=setting, cpu_controls=("ibpb",))

    assert processor(domain) == processor(carrier_of(domain)) == (expected, {})
