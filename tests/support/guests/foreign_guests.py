"""Raw disks, packed as the guest of another hypervisor."""

import hashlib
import json
import os
import subprocess
import sys
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path

OVF = """<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
    xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
    xmlns:vmw="http://www.vmware.com/schema/ovf">
  <References>{files}</References>
  <DiskSection><Info>Disks</Info>{disks}</DiskSection>
  <NetworkSection><Info>Networks</Info><Network ovf:name="VM Network"/></NetworkSection>
  <VirtualSystem ovf:id="foreign">
    <Info>A guest</Info>
    <OperatingSystemSection ovf:id="96" vmw:osType="debian12_64Guest"><Info>System</Info></OperatingSystemSection>
    <VirtualHardwareSection>
      <Info>Hardware</Info>
      <Item>
        <rasd:InstanceID>1</rasd:InstanceID><rasd:ResourceType>3</rasd:ResourceType>
        <rasd:VirtualQuantity>1</rasd:VirtualQuantity>
      </Item>
      <Item>
        <rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits><rasd:InstanceID>2</rasd:InstanceID>
        <rasd:ResourceType>4</rasd:ResourceType><rasd:VirtualQuantity>{memory_mb}</rasd:VirtualQuantity>
      </Item>
      <Item>
        <rasd:Address>0</rasd:Address><rasd:InstanceID>3</rasd:InstanceID>
        <rasd:ResourceSubType>VirtualSCSI</rasd:ResourceSubType><rasd:ResourceType>6</rasd:ResourceType>
      </Item>
      <Item>
        <rasd:Address>{mac}</rasd:Address><rasd:AutomaticAllocation>true</rasd:AutomaticAllocation>
        <rasd:Connection>VM Network</rasd:Connection><rasd:InstanceID>4</rasd:InstanceID>
        <rasd:ResourceSubType>VmxNet3</rasd:ResourceSubType><rasd:ResourceType>10</rasd:ResourceType>
      </Item>
      {items}
      <vmw:Config ovf:required="false" vmw:key="firmware" vmw:value="{firmware}"/>
    </VirtualHardwareSection>
  </VirtualSystem>
</Envelope>
"""
OVF_FILE = '<File ovf:id="file{index}" ovf:href="{name}" ovf:size="{size_bytes}"{compression}/>'
OVF_DISK = """<Disk ovf:diskId="vmdisk{index}" ovf:fileRef="file{index}" ovf:capacity="{size_bytes}"
    ovf:format="http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized"/>"""
OVF_DISK_ITEM = """<Item>
    <rasd:AddressOnParent>{index}</rasd:AddressOnParent><rasd:HostResource>ovf:/disk/vmdisk{index}</rasd:HostResource>
    <rasd:InstanceID>1{index}</rasd:InstanceID><rasd:Parent>3</rasd:Parent><rasd:ResourceType>17</rasd:ResourceType>
</Item>"""
PVESM = """#!{python}
import json, sys
volumes = json.load(open({state!r}))
match sys.argv[1:]:
    case ["path", volume] if volume in volumes:
        print(volumes[volume])
    case ["path", volume]:
        sys.exit(f"storage '{{volume.partition(':')[0]}}' does not exist")
    case _:
        sys.exit("unknown command")
"""


def write_ova(
    ova: Path, raw_disks: Sequence[Path], *, mac: str, memory_mb: int = 64, firmware: str = "bios", gzip: bool = False
) -> None:
    """Write an export with stream-optimized disks and a manifest. `firmware` is bios or efi."""
    members = []
    files = disks = items = ""
    for index, raw in enumerate(raw_disks):
        vmdk = ova.with_name(f"disk {index}.vmdk")
        convert = ["qemu-img", "convert", "-f", "raw", "-O", "vmdk", "-o", "subformat=streamOptimized"]
        subprocess.run([*convert, raw, vmdk], check=True)
        if gzip:
            subprocess.run(["gzip", vmdk], check=True)
            vmdk = Path(f"{vmdk}.gz")
        members.append(vmdk)
        compression = ' ovf:compression="gzip"' if gzip else ""
        files += OVF_FILE.format(index=index, name=vmdk.name, size_bytes=vmdk.stat().st_size, compression=compression)
        disks += OVF_DISK.format(index=index, size_bytes=raw.stat().st_size)
        items += OVF_DISK_ITEM.format(index=index)
    descriptor = ova.with_suffix(".ovf")
    descriptor.write_text(
        OVF.format(files=files, disks=disks, items=items, mac=mac, memory_mb=memory_mb, firmware=firmware)
    )
    manifest = ova.with_suffix(".mf")
    manifest.write_text("".join(f"SHA256({path.name})= {_sha256(path)}\n" for path in (descriptor, *members)))
    with tarfile.open(ova, "w", format=tarfile.USTAR_FORMAT) as archive:
        for path in (descriptor, manifest, *members):
            archive.add(path, path.name)
            path.unlink()


def stand_in_pvesm(folder: Path, volumes: Mapping[str, Path | str]) -> str:
    """Write a `pvesm` that knows where these volumes are. Return a PATH that finds it."""
    state = folder / "pvesm.json"
    state.write_text(json.dumps({volume: str(location) for volume, location in volumes.items()}))
    program = folder / "proxmox/pvesm"
    program.parent.mkdir()
    program.write_text(PVESM.format(python=sys.executable, state=str(state)))
    program.chmod(0o755)
    return f"{program.parent}{os.pathsep}{os.environ['PATH']}"


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
