"""One guest, as VMware, OVF, Proxmox and libvirt describe it."""

import io
import tarfile
from collections.abc import Mapping
from pathlib import Path

import pytest

from fleet.cli.guest_import.reading import read_guest
from fleet.cli.guest_import.source_guest import BadGuest, SourceGuest, Unavailable

VMX = """\
.encoding = "UTF-8"
displayName = "Büro |22web|22"
guestOS = "debian12-64"
numvcpus = "4"
memSize = "2048"
uuid.bios = "56 4d 01 02 03 04 05 06-07 08 09 0a 0b 0c 0d 0e"
pciBridge0.present = "TRUE"
pciBridge4.present = "TRUE"
scsi0.present = "TRUE"
scsi0:10.present = "TRUE"
scsi0:10.fileName = "data.vmdk"
scsi0:2.present = "TRUE"
scsi0:2.fileName = "Büro web.vmdk"
scsi0:3.present = "FALSE"
scsi0:3.fileName = "removed.vmdk"
sata0:0.present = "TRUE"
sata0:0.deviceType = "cdrom-image"
sata0:0.fileName = "/isos/debian.iso"
ethernet0.present = "TRUE"
ethernet0.virtualDev = "vmxnet3"
ethernet0.networkName = "VM Network"
ethernet0.addressType = "vpx"
ethernet0.generatedAddress = "00:50:56:AA:00:01"
sound.present = "TRUE"
"""

PROXMOX = """\
boot: order=ide2;scsi1;net0
cores: 2
ide2: local:iso/debian.iso,media=cdrom
memory: 2048
name: web
net0: virtio=BC:24:11:AA:00:01,bridge=vmbr0,firewall=1,tag=20
numa: 0
ostype: l26
scsi0: tank:vm-100-disk-1,size=1.5T
scsi1: local:100/vm-100-disk-0.qcow2,iothread=1,size=8G
scsihw: virtio-scsi-single
sockets: 2
"""

OVF = """\
<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
    xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
    xmlns:vmw="http://www.vmware.com/schema/ovf">
  <References><File ovf:id="file1" ovf:href="web.vmdk"/></References>
  <DiskSection>
    <Disk ovf:diskId="root" ovf:fileRef="file1" ovf:capacity="8" ovf:capacityAllocationUnits="byte * 2^30"/>
  </DiskSection>
  <VirtualSystem ovf:id="vm">
    <Name>Büro</Name>
    <OperatingSystemSection ovf:id="96" vmw:osType="debian12_64Guest"/>
    <VirtualHardwareSection>
      <Item><rasd:InstanceID>1</rasd:InstanceID><rasd:ResourceType>3</rasd:ResourceType>
        <rasd:VirtualQuantity>4</rasd:VirtualQuantity></Item>
      <Item><rasd:InstanceID>2</rasd:InstanceID><rasd:ResourceType>4</rasd:ResourceType>
        <rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits><rasd:VirtualQuantity>2048</rasd:VirtualQuantity></Item>
      <Item><rasd:InstanceID>3</rasd:InstanceID><rasd:ResourceType>20</rasd:ResourceType>
        <rasd:ResourceSubType>vmware.sata.ahci</rasd:ResourceSubType></Item>
      <Item><rasd:InstanceID>4</rasd:InstanceID><rasd:ResourceType>17</rasd:ResourceType><rasd:Parent>3</rasd:Parent>
        <rasd:AddressOnParent>1</rasd:AddressOnParent><rasd:HostResource>ovf:/disk/root</rasd:HostResource></Item>
      <Item><rasd:InstanceID>5</rasd:InstanceID><rasd:ResourceType>10</rasd:ResourceType>
        <rasd:ResourceSubType>VmxNet3</rasd:ResourceSubType><rasd:Connection>VM Network</rasd:Connection>
        <rasd:Address>00:50:56:AA:00:01</rasd:Address></Item>
    </VirtualHardwareSection>
  </VirtualSystem>
</Envelope>
"""

DOMAIN = """\
<domain type='kvm'>
  <name>web</name>
  <uuid>7d1f0c1e-0000-4000-8000-000000000001</uuid>
  <memory unit='GiB'>2</memory>
  <vcpu current='4'>8</vcpu>
  <os><type arch='x86_64'>hvm</type></os>
  <clock offset='timezone' timezone='Europe/Berlin'/>
  <devices>
    <disk type='block'><source dev='/dev/vg/data'/><target dev='vda' bus='virtio'/></disk>
    <disk type='file'>
      <driver type='qcow2'/><source file='/images/web.qcow2'/><target dev='sda' bus='scsi'/><boot order='1'/>
    </disk>
    <disk type='file' device='cdrom'><source file='/isos/debian.iso'/><target dev='sdb' bus='sata'/></disk>
    <controller type='scsi' model='virtio-scsi'/>
    <interface type='bridge'>
      <mac address='52:54:00:aa:00:01'/><source bridge='br0'/><model type='e1000e'/><vlan><tag id='20'/></vlan>
    </interface>
  </devices>
</domain>
"""


def changed(text: str, old: str, new: str) -> str:
    assert old in text
    return text.replace(old, new)


def read(path: Path, content: str | bytes, disk_files: Mapping[str, Path] | None = None) -> SourceGuest:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return read_guest(path, disk_files or {})


def refusal(path: Path, content: str | bytes) -> str:
    with pytest.raises(BadGuest) as refused:
        read(path, content)
    return str(refused.value).removeprefix(f"{path}: ")


def root_problem(guest: SourceGuest) -> str:
    data = guest.disks[0].data
    assert isinstance(data, Unavailable)
    return data.problem


def archive_of(members: Mapping[str, str | bytes], *special: tarfile.TarInfo) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", encoding="utf-8") as archive:
        for name, content in members.items():
            data = content.encode() if isinstance(content, str) else content
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
        for member in special:
            archive.addfile(member)
    return packed.getvalue()
