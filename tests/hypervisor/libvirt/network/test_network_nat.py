"""NAT after a flush of the firewall, with a real libvirtd in namespaces of its own."""

import signal
import subprocess

import psutil
import pytest

from tests.deploy.roots import PLAYBOOKS
from tests.hypervisor.libvirt_driver import load_binding
from tests.hypervisor.system_libvirt import system_libvirt
from tests.provision import IPTABLES, required
from tests.servers import wait_until

pytestmark = pytest.mark.system

NAT = "<network><name>nat</name><forward/><dns enable='no'/><ip address='192.0.2.1' prefix='24'/></network>"
RULES = "for table in filter nat mangle; do iptables -t $table -S; done"
FLUSH = "for table in filter nat mangle; do iptables -t $table -F; iptables -t $table -X; done"
SCRIPT = (PLAYBOOKS / "roles/sf_hypervisor/files/sf-nat-chains").read_text()


def test_reload_of_libvirtd_brings_nat_back(host_packages, hosts_folder):
    def on_host(script: str) -> str:
        enter = ["nsenter", "--target", str(process.pid), "--net", "--mount"]
        return subprocess.check_output([*enter, "sh", "-ec", script], text=True)

    required(IPTABLES)
    with system_libvirt(host_packages, hosts_folder) as (process, uri):
        load_binding(host_packages).open(uri).networkCreateXML(NAT)
        children = psutil.Process(process.pid).children(recursive=True)
        libvirtd = next(child for child in children if child.name() == "libvirtd")
        before = on_host(RULES)
        assert "MASQUERADE" in before

        on_host(FLUSH)
        on_host(SCRIPT)
        on_host(SCRIPT)
        libvirtd.send_signal(signal.SIGHUP)

        wait_until(lambda: on_host(RULES) == before, seconds=30, what="the rules of NAT")
