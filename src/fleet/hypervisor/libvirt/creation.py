"""The part of the libvirt driver that creates a guest."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from fleet.hypervisor.contract import DomainSpec
from fleet.hypervisor.libvirt.boot import firmware
from fleet.hypervisor.libvirt.boot.guest_files import for_present_disk, write_guest_files
from fleet.hypervisor.libvirt.connection import Lane
from fleet.hypervisor.libvirt.disks.leftovers import GuestLeftovers
from fleet.hypervisor.libvirt.hardware import passthrough
from fleet.hypervisor.libvirt.hardware.assignment import GuestHardware
from fleet.hypervisor.libvirt.host import Host, has_network
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.hypervisor.libvirt.probe import starts_plain_guest
from fleet.hypervisor.libvirt.xml.domain import domain_xml
from fleet.model.disks import DEFAULT_POOL
from fleet.model.driver_errors import Fault, HypervisorError, refused, unfit_request
from fleet.model.network import NetworkKind, NodeNetwork
from fleet.model.progress import Progress, no_progress


class GuestCreation(GuestLeftovers):
    """A base of `LibvirtHypervisor`, which sets these attributes."""

    networks: Sequence[NodeNetwork]
    _hardware: GuestHardware

    def create(self, spec: DomainSpec, progress: Progress = no_progress) -> None:
        if spec.gpu_profile:
            problem = f"{spec.name} asks for GPU slices ({spec.gpu_profile}); libvirt guests get whole cards only"
            raise unfit_request(problem)
        unknown = sorted(set(spec.gpu_uuids) - set(spec.gpu_addresses))
        if unknown or spec.gpus > len(spec.gpu_uuids):
            raise refused(f"the PCI address of {', '.join(unknown) or 'its GPUs'} is not known on this node")
        networks = {network.name: network for network in self.networks}
        names = spec.networks or list(networks)[:1]

        def check(connection: Any) -> Host | None:
            if self._already_created(connection, spec):
                return None
            host = self._link.host(connection)
            spec.require_vcpus(host.max_vcpus)
            if obstacle := passthrough.first_obstacle(spec):
                raise refused(str(obstacle))
            if spec.starts:
                self._hardware.require(connection, spec)
            for name in names:
                network = networks.get(name)
                if network is None or not has_network(connection, network):
                    source = f" ({network.kind}:{network.source})" if network else ""
                    raise refused(f"this node has no network {name}{source}")
                if network.kind is NetworkKind.USER and name in spec.request.get("fixed_addresses", ()):
                    raise unfit_request(f"{name} is a `user` network on this node, which allows no fixed addresses")
            return host

        host = self._link.call(check, START_SECONDS)
        if host is not None:
            self._create_new(spec, host, [networks[name] for name in names], progress)
        for disk in spec.disks_with_data:
            if disk.name in spec.unconfirmed_disks:
                self.grow_disk(spec.uuid, disk.name, disk.size_gb)

    def _create_new(self, spec: DomainSpec, host: Host, attached: Sequence[NodeNetwork], progress: Progress) -> None:
        folders = self._folders.online(spec.uuid, spec.pools)
        folder = folders[DEFAULT_POOL]
        self._finish_restore(spec.uuid, spec.pools)
        self._folders.require_data(spec)
        spec = for_present_disk(folder, spec)
        with self.images.holding(spec.needed_image, progress) as image:
            self._folders.begin_create(spec.uuid, spec.pools)
            shared = self._shared_cpus(spec.hardware.cell)
            xml = ""
            try:
                files = write_guest_files(folders, spec, image)
                files = replace(files, uefi=firmware.prepare_uefi(folder, spec, host, self.firmware_descriptors))
                xml = domain_xml(spec, host, files, attached, shared)
                xml = self._folders.keep_owners(xml, spec.uuid, spec.pools, host)
                self._link.call(partial(self._start_new, spec=spec, xml=xml), START_SECONDS, lane=Lane.GUEST)
                self._link.changed(spec.uuid)  # libvirt's event arrives a moment later
            except HypervisorError as error:
                if xml and error.fault is Fault.REFUSED:
                    error.by_request = starts_plain_guest(
                        self._link, host, spec, attached, folder, self.firmware_descriptors, shared=shared
                    )
                with suppress(HypervisorError):  # without an answer, the domain may exist and need its files
                    if not self._exists(spec.uuid):
                        self._folders.undo_create(spec)
                raise
        self._confinement.follow(spec.hardware)

    def _already_created(self, connection: Any, spec: DomainSpec) -> bool:
        domain = self._link.find(connection, spec.uuid)
        if domain is None:
            return False
        spec.require_match(self._link.definition(domain).domain)
        if not domain.isPersistent():
            connection.defineXML(domain.XMLDesc(self._link.libvirt.VIR_DOMAIN_XML_INACTIVE))
        return True

    def _start_new(self, connection: Any, spec: DomainSpec, xml: str) -> None:
        """Start first and define afterwards, so that a crash never leaves a defined domain that was not started."""
        if not spec.starts:
            connection.defineXML(xml)
            return
        try:
            domain = connection.createXML(xml)
        except self._link.libvirt.libvirtError:
            if self._already_created(connection, spec):  # another process was faster
                return
            raise
        try:
            connection.defineXML(xml)
        except self._link.libvirt.libvirtError:
            domain.destroy()
            raise
        if spec.hardware.groups:
            self._hardware.record_ports(domain)
