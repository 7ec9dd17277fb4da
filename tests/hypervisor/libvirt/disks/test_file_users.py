"""Deleting an adopted guest on real libvirt: which of its files go, and which stay."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from fleet.hypervisor.libvirt import host
from fleet.hypervisor.libvirt.disks import file_users
from fleet.model.domains.domain_spec import DomainSpec
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.provision import SWTPM, required

pytestmark = pytest.mark.system

DOMAIN = """
<domain type='qemu' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>
  <name>{name}</name><memory unit='MiB'>16</memory><os><type arch='x86_64' machine='pc'>hvm</type>{system}</os>
  <features><acpi/></features><devices>{devices}</devices>{rest}
</domain>
"""


def disk(path, image_format="qcow2", *, source=None, kind="file"):
    return f"""
    <disk type='{kind}'><driver type='{image_format}'/>{source or f"<source file='{path}'/>"}<target dev='vda'/></disk>
    """


@dataclass
class AdoptionHost:
    """A host with the image base.qcow2, which belongs to the guest that a test deletes."""

    host: LibvirtHost
    connection: Any
    driver: Any
    folder: Path

    @property
    def base(self):
        return self.folder / "base.qcow2"

    def image(self, name, *options, image_format="qcow2"):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        self.host.run(["qemu-img", "create", "-f", image_format, *options, path, "1M"])
        return path

    def overlay(self, name, backing, image_format="qcow2"):
        return self.image(name, "-u", "-F", "qcow2", "-b", backing, image_format=image_format)

    def define(self, devices="", *, name="other", system="", rest=""):
        return self.connection.defineXML(DOMAIN.format(name=name, devices=devices, system=system, rest=rest))

    def redefine_without_disk(self, domain):
        self.define(rest=f"<uuid>{domain.UUIDString()}</uuid>")

    def pool(self, name):
        (self.folder / name).mkdir(exist_ok=True)
        target = f"<target><path>{self.folder / name}</path></target>"
        return self.connection.storagePoolCreateXML(f"<pool type='dir'><name>{name}</name>{target}</pool>")

    def delete_with_disks(self, system=""):
        uuid = self.define(disk(self.base), name="template", system=system).UUIDString()
        self.driver.adopt(uuid, "template", "")
        kept = self.driver.delete_adopted_disks(uuid)
        self.driver.delete(uuid, keep_disks=bool(kept))
        return kept


@pytest.fixture
def site(libvirt_host, host_packages, tmp_path):
    libvirt = load_binding(host_packages)
    connection = libvirt.open(libvirt_host.uri)
    made = AdoptionHost(
        host=libvirt_host, connection=connection, driver=open_driver(libvirt_host.uri, tmp_path), folder=tmp_path
    )
    made.image("base.qcow2")
    yield made
    for domain in connection.listAllDomains():
        if domain.isActive():
            domain.destroy()
        domain.undefineFlags(
            libvirt.VIR_DOMAIN_UNDEFINE_MANAGED_SAVE
            | libvirt.VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
            | libvirt.VIR_DOMAIN_UNDEFINE_NVRAM
        )
    for pool in connection.listAllStoragePools():
        pool.destroy()


@pytest.fixture
def close_to_worker(monkeypatch):
    """Refuse to open these files, as the kernel does for a worker that does not own them. Root may open any file."""
    closed = set()
    real_open = os.open

    def open_unless_closed(path, *arguments, **options):
        if str(path) in closed:
            raise PermissionError(13, "Permission denied", path)
        return real_open(path, *arguments, **options)

    monkeypatch.setattr(os, "open", open_unless_closed)
    return lambda path: closed.add(str(path))


def stopped_clone(site):
    site.define(disk(site.overlay("clone.qcow2", site.base)))


def relative_names_in_a_chain(site):
    site.overlay("middle/layer.qcow2", "../base.qcow2")
    site.define(disk(site.overlay("top/clone.qcow2", "../middle/layer.qcow2")))


def relative_name_behind_a_symlink(site):
    (site.folder / "link").symlink_to(site.overlay("real/clone.qcow2", "../base.qcow2"))
    site.define(disk(site.folder / "link"))


def symlink_as_backing_file(site):
    (site.folder / "latest").symlink_to(site.base)
    site.define(disk(site.overlay("clone.qcow2", "latest")))


def hard_link(site):
    (site.folder / "link").hardlink_to(site.base)
    site.define(disk(site.folder / "link"))


def old_qcow(site):
    site.define(disk(site.overlay("clone.qcow", site.base, "qcow"), "qcow"))


def data_file(site):
    site.define(disk(site.image("meta.qcow2", "-o", f"data_file={site.base}")))


def volume_of_a_pool(site):
    site.overlay("pool/clone.qcow2", site.base)
    site.pool("pool")
    site.define(disk("", kind="volume", source="<source pool='pool' volume='clone.qcow2'/>"))


def only_the_next_start(site):
    domain = site.define()
    domain.create()
    site.define(disk(site.overlay("clone.qcow2", site.base)), rest=f"<uuid>{domain.UUIDString()}</uuid>")


def only_the_running_guest(site):
    domain = site.define(disk(site.overlay("clone.qcow2", site.base)))
    domain.create()
    site.redefine_without_disk(domain)


def only_the_saved_guest(site):
    domain = site.define(disk(site.overlay("clone.qcow2", site.base)))
    domain.create()
    domain.managedSave()
    site.redefine_without_disk(domain)


def only_a_snapshot(site):
    domain = site.define(disk(site.overlay("clone.qcow2", site.base)))
    domain.snapshotCreateXML("<domainsnapshot/>")
    site.redefine_without_disk(domain)


def argument_of_qemu(site):
    argument = f"<qemu:arg value='-drive'/><qemu:arg value='if=none,file={site.overlay('clone.qcow2', site.base)}'/>"
    site.define(rest=f"<qemu:commandline>{argument}</qemu:commandline>")


@pytest.mark.parametrize(
    "arrange",
    [
        stopped_clone,
        relative_names_in_a_chain,
        relative_name_behind_a_symlink,
        symlink_as_backing_file,
        hard_link,
        old_qcow,
        data_file,
        volume_of_a_pool,
        only_the_next_start,
        only_the_running_guest,
        only_the_saved_guest,
        only_a_snapshot,
        argument_of_qemu,
    ],
)
def test_disk_stays_if_another_domain_reaches_it(site, arrange):
    arrange(site)

    assert site.delete_with_disks() == {str(site.base): "domain other uses it too"}
    assert site.base.exists()


def mounted_folder(site, _monkeypatch):
    site.define(f"<filesystem><source dir='{site.folder.parent}'/><target dir='host'/></filesystem>")
    return f"domain other has access to the folder {site.folder.parent}"


def overlay_without_domain(site, _monkeypatch):
    site.pool("pool")
    return f"volume {site.overlay('pool/clone.qcow2', '../base.qcow2')} uses it too"


def loop_device(site, monkeypatch):
    (site.folder / "loop3/loop").mkdir(parents=True)
    (site.folder / "loop3/loop/backing_file").write_text(f"{site.base}\n")
    monkeypatch.setattr(file_users, "BLOCK_DEVICES", site.folder)
    return "/dev/loop3 uses it too"


def network_file_system(site, monkeypatch):
    mounts = f"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:50 / {site.folder} rw shared:1 - nfs4 files:/guests rw\n"
    (site.folder / "mountinfo").write_text(mounts)
    monkeypatch.setattr("fleet.storage.mounted_folder.MOUNTS", site.folder / "mountinfo")
    return "it is on nfs4"


def missing_image(site, _monkeypatch):
    site.define(disk(site.folder / "unmounted/clone.qcow2"))
    return "unmounted/clone.qcow2 cannot be read (No such file or directory)"


def missing_pool(site, _monkeypatch):
    site.define(disk("", kind="volume", source="<source pool='off' volume='clone.qcow2'/>"))
    return "its volume off/clone.qcow2 cannot be found"


def other_format(site, _monkeypatch):
    site.define(disk(site.overlay("clone.qed", site.base, "qed"), "qed"))
    return "clone.qed has a format whose backing files fleet cannot read"


def backing_file_as_json(site, _monkeypatch):
    site.define(disk(site.overlay("clone.qcow2", f'json:{{"file.filename": "{site.base}"}}')))
    return "clone.qcow2 names its backing file by a protocol"


def served_disk(site, _monkeypatch):
    source = f"<source protocol='nbd'><host transport='unix' socket='{site.folder}/nbd'/></source>"
    site.define(disk("", "raw", kind="network", source=source))
    return "another program serves one of its disks"


@pytest.mark.parametrize(
    "arrange",
    [
        mounted_folder,
        overlay_without_domain,
        loop_device,
        network_file_system,
        missing_image,
        missing_pool,
        other_format,
        backing_file_as_json,
        served_disk,
    ],
)
def test_disk_stays_with_the_reason_if_something_may_reach_it(site, monkeypatch, arrange):
    reason = arrange(site, monkeypatch)

    assert reason in site.delete_with_disks()[str(site.base)]
    assert site.base.exists()


def test_unreadable_image_of_another_domain_keeps_the_disk(site, close_to_worker):
    clone = site.overlay("clone.qcow2", site.base)
    site.define(disk(clone))
    close_to_worker(clone)

    reason = f"domain other may use it: {clone} cannot be read (Permission denied)"
    assert site.delete_with_disks() == {str(site.base): reason}
    assert site.base.exists()


@pytest.mark.parametrize("is_clone", [True, False])
def test_unreadable_image_in_a_pool_is_read_through_libvirt(site, close_to_worker, is_clone):
    site.pool("pool")
    image = site.overlay("pool/other.qcow2", site.base if is_clone else site.image("unrelated.qcow2"))
    site.define(disk(image))
    close_to_worker(image)

    assert site.delete_with_disks() == ({str(site.base): "domain other uses it too"} if is_clone else {})
    assert site.base.exists() == is_clone


def test_disk_is_deleted_beside_domains_that_cannot_reach_it(site, close_to_worker):
    site.image("elsewhere/base.qcow2")
    site.define(disk(site.overlay("elsewhere/clone.qcow2", "base.qcow2")), name="namesake").create()
    site.define(disk(site.overlay("ring.qcow2", "ring.qcow2")), name="ring")
    # A guest can write any header into its raw disk, and QEMU does not follow it.
    site.define(disk(site.overlay("forged.raw", site.base), "raw"), name="raw")
    site.define("<disk type='file' device='cdrom'><target dev='hda'/></disk>", name="empty").create()
    own = DomainSpec(uuid="8d1c7b1e-0000-4000-8000-000000000001", name="own", cpus=1, memory_mb=16, disk_gb=1)
    site.driver.create(own)
    close_to_worker(site.folder / "guests" / own.uuid / "disk.raw")

    assert site.delete_with_disks() == {}
    assert not site.base.exists()


def test_uefi_variables_that_another_domain_shares_stay(site):
    variables = site.image("variables.fd", image_format="raw")
    system = f"<loader readonly='yes' type='pflash'>{site.folder}/code.fd</loader><nvram>{variables}</nvram>"
    site.define(system=system)

    assert site.delete_with_disks(system) == {str(variables): "domain other uses it too"}
    assert variables.exists()
    assert not site.base.exists()


@pytest.mark.parametrize(("keep_disks", "has_flag"), [(True, True), (True, False), (False, True)])
def test_tpm_stays_exactly_if_the_disks_stay(site, monkeypatch, keep_disks, has_flag):
    required(SWTPM)
    if not has_flag:
        monkeypatch.setitem(host.NEWER_FLAGS, "VIR_DOMAIN_UNDEFINE_KEEP_TPM", site.connection.getLibVersion() + 1)
    domain = site.define(disk(site.base) + "<tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>")
    domain.create()
    # The exact name: each write of the booting guest goes through a TMP2-00.permall beside it.
    [state] = site.host.state.glob(f"**/{domain.UUIDString()}/tpm2/tpm2-00.permall")
    site.driver.adopt(domain.UUIDString(), "other", "")

    site.driver.delete(domain.UUIDString(), keep_disks=keep_disks)

    assert site.connection.listAllDomains() == []
    assert state.exists() == keep_disks
