"""The socket and the generation id of new guests."""

from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.board import renew_generation_id
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, read_definition
from fleet.hypervisor.libvirt.xml.tuning import tuned_xml, untuned_xml
from fleet.model.domains.board import BOARD_VERSION
from tests.hypervisor.single_guest import EMPTY

HOST = Host(version="", domain_type="kvm", arch="x86_64", machine="q35", max_vcpus=64, has_generation_id=True)
FILES = GuestFiles(disks=(), seed=Path("/seed"), console=Path("/log"))
OLD = replace(EMPTY, cpus=4)
NEW = replace(OLD, board_version=BOARD_VERSION)
ONE_SOCKET = {"sockets": "1", "cores": "4", "threads": "1"}


def stored(spec, host=HOST):
    return domain_xml(spec, host, FILES, ())


def topology(xml):
    element = ET.fromstring(xml).find("cpu/topology")
    return None if element is None else element.attrib


def generation_id(xml):
    return ET.fromstring(xml).findtext("genid")


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        (NEW, ONE_SOCKET),
        (replace(NEW, request={"max_memory_mb": 4096}), ONE_SOCKET),
        (replace(NEW, request={"max_cpus": 8}), None),
        (OLD, None),
        (replace(OLD, request={"virtual_hardware": {"os": "windows"}}), ONE_SOCKET),
    ],
)
def test_only_the_live_definition_has_one_socket(spec, expected):
    live = tuned_xml(stored(spec), HOST, native_io=False)

    assert topology(live) == expected
    assert topology(stored(spec)) is topology(untuned_xml(live)) is None


def test_each_new_domain_has_a_generation_id_of_its_own():
    assert len({generation_id(stored(NEW)), generation_id(stored(NEW)), None}) == 3
    assert generation_id(stored(NEW, replace(HOST, has_generation_id=False))) is None
    assert read_definition(stored(NEW)).board_version == BOARD_VERSION


def test_restore_gives_an_earlier_guest_no_generation_id():
    domain = ET.fromstring(stored(OLD))

    renew_generation_id(domain)

    assert domain.find("genid") is None
