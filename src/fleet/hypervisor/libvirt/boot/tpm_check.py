"""Lets libvirt make a TPM, and looks for its state as the worker would, for `fleet node check`."""

from typing import Any, Final
from uuid import uuid4

from fleet.hypervisor.libvirt.boot.tpm_files import TpmFiles
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.probe import PROBE_PREFIX
from fleet.hypervisor.libvirt.xml.tpm import manufacturing_xml
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.nodes.findings import Finding, Verdict

MAKE_SECONDS: Final = 120.0


def check_tpm(link: LibvirtConnection, host: Host, files: TpmFiles) -> Finding:
    """It fails only on a node that offers TPMs and cannot keep that promise."""
    if not host.has_swtpm:
        problem = "libvirt finds no swtpm, so the node gets no guests with a TPM"
        return Finding("tpm", Verdict.WARNING, problem, "install the package swtpm-tools, and restart libvirtd")
    obstacle = files.problem()
    if obstacle is not None:
        problem = f"sf-tpm does not serve, so the node gets no guests with a TPM: {obstacle}"
        return Finding("tpm", Verdict.WARNING, problem, "run site.yml, and see `systemctl status sf-tpm.socket sf-tpm`")

    lib = link.libvirt

    def has_state(connection: Any) -> bool:
        uuid = str(uuid4())
        xml = manufacturing_xml(PROBE_PREFIX + uuid, uuid, host)
        domain = connection.createXML(xml, lib.VIR_DOMAIN_START_PAUSED | lib.VIR_DOMAIN_START_AUTODESTROY)
        try:
            return files.read(uuid) is not None
        finally:
            domain.destroy()

    try:
        is_found = link.call(has_state, MAKE_SECONDS)
    except HypervisorError as error:
        remedy = "set swtpm_user in qemu.conf to the owner of /var/lib/swtpm-localca, and restart libvirtd"
        return Finding("tpm", Verdict.FAILED, f"libvirt cannot make a TPM: {error.detail}", remedy)
    if not is_found:
        problem = f"libvirt keeps the states of TPMs where the worker does not find them ({files.access.path})"
        return Finding("tpm", Verdict.FAILED, problem, "use the distribution's libvirt, on the worker's machine")
    return Finding("tpm", Verdict.OK, "libvirt makes TPMs, and their states can be copied")
