"""The check of TPMs in `fleet node check`, with a real libvirtd and swtpm."""

import json
import sys

import pytest

from tests.hypervisor.conftest import LibvirtHost

pytestmark = pytest.mark.system

# It runs inside the host, as a worker does.
CHECK = """
import json, sys
from dataclasses import replace
from pathlib import Path
from fleet.hypervisor.libvirt.boot.tpm_check import check_tpm
from fleet.hypervisor.libvirt.boot.tpm_files import TpmFiles
from fleet.hypervisor.libvirt.boot.tpm_folder import TpmFolder
from fleet.hypervisor.libvirt.boot.tpm_helper import TpmHelper
from fleet.hypervisor.libvirt.connection import LibvirtConnection

link = LibvirtConnection(sys.argv[1])
host = link.call(link.host, 90)
files = TpmFiles.of(sys.argv[1])
findings = {
    "sound": check_tpm(link, host, files),
    "no swtpm": check_tpm(link, replace(host, has_swtpm=False), files),
    "no helper": check_tpm(link, host, TpmFiles(TpmHelper(Path("missing.sock")))),
    "other folder": check_tpm(link, host, TpmFiles(TpmFolder(Path("other")))),
}
Path("etc/var/lib/swtpm-localca").chmod(0o500)
findings["closed authority"] = check_tpm(link, host, files)
print(json.dumps(findings))
"""


def test_each_cause_gets_its_remedy_and_nothing_stays(host_packages, hosts_folder):
    host = LibvirtHost(host_packages, hosts_folder / "host-a")
    try:
        findings = json.loads(host.run([sys.executable, "-c", CHECK, host.uri], timeout=240).stdout)
        assert host.run(["virsh", "list", "--all", "--name"]).stdout.split() == []
    finally:
        host.stop()
        for authority in host.state.glob("etc/var/lib/swtpm-localca"):
            authority.chmod(0o700)

    assert not any((host.state / "etc/libvirt/qemu/swtpm").iterdir())
    assert findings.pop("sound")[1] == "ok"
    assert {case: (verdict, remedy.split()[0]) for case, (_, verdict, _, remedy) in findings.items()} == {
        "no swtpm": ("warning", "install"),
        "no helper": ("warning", "run"),
        "other folder": ("failed", "use"),
        "closed authority": ("failed", "set"),
    }
