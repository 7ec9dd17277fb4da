"""The revision in a domain's metadata, as this release and 0.4.0 read and write it."""

import json
import subprocess
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.xml.revision import revision_in, revision_metadata
from fleet.model.interfaces import interfaces_of
from tests.compat.installation import FIFTH
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.hypervisor.system_libvirt import system_libvirt
from tests.hypervisor.taps import in_network_of, shell
from tests.provision import IPTABLES, required
from tests.support.programs.releases import Release, installed

PROD = {"slot": 0, "automatic": {"addresses": ["192.0.2.10/24"]}}
# What the guest watcher of 0.4.0 does in each round.
WRITE_IF_OUTDATED = """
import json, sys
from dataclasses import replace
from pathlib import Path
sys.path.append(sys.argv[1])
from tests.hypervisor.libvirt_driver import load_binding, open_driver
load_binding(Path(sys.argv[2]))
driver = open_driver(sys.argv[3], Path(sys.argv[4]), networks="prod=libvirt:prod")
(domain,) = driver.domains()
wanted = replace(domain.record, revision=int(sys.argv[5]), request=json.loads(sys.argv[6]))
if domain.revision != wanted.revision:
    driver.change_networks(domain.uuid, wanted)
    driver.write_record(domain.uuid, wanted)
"""


def record(revision, *, filtered):
    request = {"networks": ["prod"], "interfaces": {"prod": PROD | {"filtered": filtered}}}
    return replace(EMPTY.record, revision=revision, request=request)


@pytest.mark.parametrize("revision", [None, 0, 7, 8])
@pytest.mark.parametrize("filtered", [True, False])
def test_revision_is_read_as_it_was_written_over_an_earlier_one(revision, filtered):
    earlier = revision_metadata(record(7, filtered=True))

    assert revision_in(earlier | revision_metadata(record(revision, filtered=filtered))) == revision


@pytest.mark.system
def test_worker_of_0_4_0_takes_over_the_filter_of_a_running_guest_and_can_turn_it_off(
    host_packages, hosts_folder, pytestconfig
):
    def filters():
        domain = connection.lookupByUUIDString(UUID)
        definitions = [ET.fromstring(domain.XMLDesc(flags)) for flags in (0, libvirt.VIR_DOMAIN_XML_INACTIVE)]
        return [reference.get("filter") for definition in definitions for reference in definition.iter("filterref")]

    def poll_as_0_4_0(wanted):
        arguments = (pytestconfig.rootpath, host_packages, uri, node, wanted.revision, json.dumps(wanted.request))
        subprocess.run(old.python("-c", WRITE_IF_OUTDATED, *arguments), check=True, timeout=120)

    old = Release(FIFTH.name, installed(FIFTH.commit) or pytest.skip("the old wheel needs the history"))
    required(IPTABLES)
    libvirt = load_binding(host_packages)
    node = hosts_folder / "node"
    first = record(0, filtered=True)
    with system_libvirt(host_packages, hosts_folder) as (process, uri):
        in_network_of(process.pid, lambda: shell("ip link add br0 type bridge; ip link set br0 up"))
        connection = libvirt.open(uri)
        connection.networkCreateXML("<network><name>prod</name><forward mode='bridge'/><bridge name='br0'/></network>")
        driver = open_driver(uri, node, networks="prod=libvirt:prod")
        spec = replace(EMPTY, networks=("prod",), request=first.request, revision=0, portable_seed=True)
        driver.create(replace(spec, interfaces=interfaces_of(UUID, first.request)))
        assert (filters(), driver.read_record(UUID).revision) == (["fleet-static-ipv4-1"] * 2, 0)

        poll_as_0_4_0(first)
        assert filters() == ["fleet-ipv4-1"] * 2
        poll_as_0_4_0(record(8, filtered=False))
        assert filters() == []
