"""The bodies, queries and answers of `/instances`."""

from collections.abc import Sequence
from typing import Annotated, Any, Literal
from uuid import UUID

from pydantic import Field, ValidationInfo, field_validator

from fleet.api.hardware_schemas import InstanceHardware, instance_hardware
from fleet.api.paging import Paging
from fleet.api.resize_schemas import PendingResize
from fleet.api.schemas import NullIfEmpty, ResponseModel, ShownState, Timestamp, source
from fleet.ledger.records.instance_queries.instance_search import TAG_FILTERS_MAX, UUID_FILTERS_MAX, InstanceFilters
from fleet.ledger.records.instances import InstanceView
from fleet.model.base.json_schemas import DocumentedAs, RuleShape, TagAffinity
from fleet.model.body_problems import StrictModel
from fleet.model.domains.tpm import TPM_TROUBLE, TpmTrouble
from fleet.model.expected_values import Expected
from fleet.model.guest_devices import DiskBus, GuestFirmware, GuestOs, NicModel
from fleet.model.hardware.hardware import Assignment
from fleet.model.input_errors import invalid
from fleet.model.instances.protection import Protector
from fleet.model.instances.update import affinity_of, shown_keep
from fleet.model.lifecycle import InstanceState, Origin, RestartPolicy
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.operations.migration import BANDWIDTH_MB_MAX
from fleet.model.request import Name, ShutdownSeconds
from fleet.model.snapshots.snapshot_coverage import PolicyUse
from fleet.model.storage.disk_move import MovePhase
from fleet.model.tasks.broken_host import Lack


class WaitingAnswer(ResponseModel):
    reason: str = source("wait_reason", description="Why the latest attempt failed")
    deadline_at: Timestamp = source("wait_deadline_at_us")


class PlacementAnswer(ResponseModel):
    node: str | None = Field(None, description="The pin")
    labels: dict[str, str] = Field({}, description="The node labels that it requires")


class FixedAnswer(ResponseModel):
    mac: str | None = None
    addresses: list[str] = Field([])
    gateways: list[str] = Field([])
    dns: list[str] = Field([])
    search: list[str] = Field([], exclude_if=lambda domains: not domains, description="Left out if there are none")


class InterfaceAnswer(ResponseModel):
    network: str
    mac: str
    addresses: list[str] = Field(description="Automatic and named ones, each with the length of its prefix")
    gateways: list[str] = Field(description="Named, or those of its cluster network at the guest's last start")
    dns: list[str] = Field(description="Like `gateways`")
    automatic: bool = Field(description="The first address comes from the range of a cluster network")
    filtered: bool = Field(description="The guest can send only from `mac`, `addresses` and `floating`")
    basic_filter: bool = Field(
        description="The guest cannot send from another MAC address, or act as DHCP server or router"
    )
    floating: list[str]


class DataDiskAnswer(ResponseModel):
    name: str = Field(
        description="The guest finds it at `/dev/disk/by-id/virtio-NAME`, or on SATA as `ata-QEMU_HARDDISK_NAME`"
    )
    size_gb: int
    pool: str
    snapshot: bool = Field(description="False: snapshots leave it out")


class DiskMoveAnswer(ResponseModel):
    disk: str
    from_pool: str
    to_pool: str
    phase: MovePhase


class RescueAnswer(ResponseModel):
    operation_id: str
    image: str
    disk_gb: int = Field(description="The temporary disk, in the pool of the root disk")
    is_over: bool = Field(description="Only the removal of that disk is left")


class VirtualHardwareAnswer(ResponseModel):
    os: GuestOs
    disk_bus: DiskBus
    nic_model: NicModel
    firmware: GuestFirmware | None = Field(description="null: that of its image or snapshot")
    tpm: bool
    clock: str = Field(description="`utc`, or a time zone")
    serial: str = Field(description="Empty: it has no serial number")
    smbios_uuid: str = Field(description="Empty: its SMBIOS has the instance's uuid")
    seed: bool = Field(description="False: cloud-init gets no settings from fleet, so fleet knows of no login")
    tablet: bool
    drives: bool = Field(description="It has two CD-ROM drives")


class InstanceAnswer(ResponseModel):
    """An instance. `addresses`, `ports` and `machine` are empty until its node has reported them."""

    uuid: str
    name: str
    namespace: str
    state: ShownState = source("shown_state")
    pause_reason: str | None = Field(description="null unless the state is `paused`; such as `user` or `io_error`")
    panicked: bool = Field(description="Its kernel has panicked, and the guest has not rebooted since")
    node: str | None
    node_missing: bool = Field(description="Its node has stopped reporting, so `state` is only the last known one")
    offline_pools: list[str] = Field(description="Those of its pools that its node has lost; a running guest hangs")
    offline_networks: list[str] = Field(description="Those of its networks that have no carrier on its node")
    cpus: int
    memory_mb: int
    disk_gb: int = Field(description="The root disk")
    pool: str = Field(description="The storage pool of the root disk")
    data_disks: list[DataDiskAnswer]
    unconfirmed_disks: list[str] = Field(description="The data disks whose last change the node has not confirmed yet")
    disk_ids: dict[str, str] = Field(
        description="By name. A data disk that is added anew gets another id; one from the create may have none"
    )
    disk_move: DiskMoveAnswer | None = Field(description="The unfinished move of a disk to another pool")
    rescue: RescueAnswer | None = Field(description="Set from the request of a rescue until its disk is removed")
    max_cpus: int = source("request.max_cpus", 0, "The limit of live growth; 0: no live growth")
    max_memory_mb: int = source("request.max_memory_mb", 0)
    dedicated: bool = source("request.dedicated", default=False, description="It has whole physical cores")
    huge_pages_mb: int = source("request.huge_pages_mb", 0, "The size of its huge pages; 0: ordinary memory")
    pending_resize: PendingResize | None = Field(description="If set, the amounts above are the larger of its two")
    image: str
    cdroms: list[str] = source("request.cdroms", [], 'Its CD-ROMs by drive, up to the last one; "" is an empty drive')
    virtual_hardware: VirtualHardwareAnswer = Field(description="A change reaches the guest at its next start")
    pending_hardware: dict[str, str | bool] = Field(
        description="The values of `virtual_hardware` that await that start, and `reset_variables`"
    )
    tpm_missing: bool = Field(description="The state of its TPM is missing, so only a start with `new_tpm` works")
    snapshot: str | None = source("request.snapshot", None, "The uuid of the snapshot that it was created from")
    snapshot_every_seconds: int = source("request.snapshot_every_seconds", 0, "0: it has no schedule")
    snapshot_keep: int = Field(description="The number of scheduled snapshots that are kept")
    snapshot_policy: PolicyUse = source("request.snapshot_policy", PolicyUse.ON, "`off`: no policy covers it")
    tags: dict[str, str]
    notes: str = source("request.notes", "", "Free text")
    metadata: dict[str, Any]
    protected: bool = Field(description="It cannot be deleted, rebuilt or restored")
    protected_by: Protector | None = Field(description="Only the admin lifts the admin's protection")
    placement: PlacementAnswer = source("request.placement", PlacementAnswer())
    placement_rules: Annotated[list[dict[str, Any]], DocumentedAs(list[RuleShape])] = source(
        "request.placement_rules", []
    )
    affinity: Annotated[dict[str, Any] | None, DocumentedAs(TagAffinity | None)] = Field(
        description="Also in `metadata`"
    )
    region: str = source("request.region", "")
    arch: str = source("request.arch", "", "As requested; empty means that of its image or node")
    strategy: str = source("request.strategy", "", "Empty means the cluster's")
    ssh_keys: list[str] = source("request.ssh_keys", [])
    user_data_sha256: str | None = Field(description="null if it has no user data, which is never returned")
    gpus: int = source("request.gpus", 0)
    gpu_kind: str = source("request.gpu_kind", "")
    gpu_profile: str = source("request.gpu_profile", "")
    gpu_uuids: list[str]
    custom_resources: dict[str, int]
    hardware: InstanceHardware | None = Field(
        description="What it holds on its node; null if nothing, and for a tenant if SHOW_NODES_TO_TENANTS is false"
    )
    networks: list[str] = source("request.networks", [], "As requested; empty means the node's first network")
    fixed_addresses: dict[str, FixedAnswer] = source("request.fixed_addresses", {}, "As requested, by network")
    interfaces: list[InterfaceAnswer] = Field(description="One for each of `networks`")
    mac_addresses: list[str] = Field(description="Of its interfaces, in order; empty until its node has reported")
    addresses: list[str] = source("guest.addresses", [])
    ports: dict[str, str] = source("guest.ports", {}, "Forwarded ports, such as `22`: `127.0.0.1:40001`")
    sata_disks: list[str] = source("guest.sata_disks", [], "The disks that its guest has on SATA; others are virtio")
    machine: str = source("guest.machine", "", "The hypervisor's machine type; a cold move can change it")
    sleep_after_idle_seconds: int = source("request.sleep_after_idle_seconds", 0, "0: it never sleeps")
    restart: RestartPolicy
    shutdown_seconds: int = Field(description="A stop or reboot fails if the guest needs longer")
    disk_iops: int = source("request.disk_iops", 0, "Operations a second for all its disks together; 0: no limit")
    disk_rate_mb: int = source("request.disk_rate_mb", 0, "MiB/s for all its disks together; 0: no limit")
    network_rate_mb: int = source("request.network_rate_mb", 0, "MiB/s for each interface and direction; 0: no limit")
    wait_for_capacity_seconds: int = source("request.wait_for_capacity_seconds", 0)
    external: bool = Field(description="The caller creates the machine; fleet only reserves its capacity")
    origin: Origin = Field(description="`rebuilt` means from its domain after a database loss")
    placement_attempts: int
    decision_id: str | None
    error: str | None
    waiting: WaitingAnswer | None = Field(description="null unless the state is `pending`")
    created_by: NullIfEmpty = Field(description="The key or the person; null: unknown")
    created_at: Timestamp
    updated_at: Timestamp
    actions: dict[str, str | None] = Field(
        {},
        exclude_if=lambda actions: not actions,
        description="Only in `GET /instances/{uuid}`. For each action, such as `start`: null if the instance accepts "
        "it now from this caller, or else the reason. Capacity and arguments are not judged",
    )


class UpdatedAnswer(InstanceAnswer):
    """The instance after the update; in a dry run, as it would be."""

    changed: list[str] = Field(description="The fields whose value differs, such as `tags` or `placement.node`")
    warnings: list[str] = Field(description="For example the constraints that a forced update breaks")


class CreatedAnswer(ResponseModel, json_schema_serialization_defaults_required=False):
    uuid: str
    node: str | None = Field(description="null for a pending instance")
    decision_id: str
    operation_id: str | None = Field(description="null for a pending or an external instance")
    state: ShownState
    task_id: str | None = Field(None, description="Present if a task makes room for the instance")
    warnings: list[str] = Field(
        [],
        description="Present if it has nothing to boot, its keys or user data will not work, "
        "it breaks the rules of others, or `SURVIVE` cannot protect it",
    )


class AcceptedAnswer(ResponseModel, json_schema_serialization_defaults_required=False):
    uuid: str
    state: ShownState
    operation_id: NullIfEmpty = Field(description="null if nothing is left to do")
    warnings: list[str] = Field(
        [],
        description="Present if a migration breaks the constraints of other instances, "
        "or leaves a device's data behind, or a restore installs the snapshot of another instance, "
        "or a CD-ROM waits for the guest's next start",
    )


class ConsoleAnswer(ResponseModel):
    content: str = source("text", description="Invalid UTF-8 is replaced with U+FFFD")
    next_offset: int = Field(description="Where to continue; it keeps growing while the guest exists")


class InstanceSearch(Paging):
    state: ShownState | None = None
    node: Name | None = None
    name: Name | None = None
    uuid: list[UUID] = Field([], max_length=UUID_FILTERS_MAX, description="only this instance; repeatable")
    namespace: Name | None = None
    search: str = Field(
        "",
        max_length=255,
        description="a part of the name, an IP or MAC address or a part of one, or a uuid prefix of 8+ characters; "
        "it may follow `NAMESPACE/`",
    )
    tag: list[Annotated[str, Field(max_length=2000)]] = Field(
        [], max_length=TAG_FILTERS_MAX, description="`key` or `key=value`; repeatable, and all must match"
    )

    def filters(self) -> InstanceFilters:
        parts = (tag.partition("=") for tag in self.tag if tag)
        tags = [(key.strip(), value.strip() if equals else None) for key, equals, value in parts]
        if not all(key for key, _ in tags):
            raise invalid("tag", "must be `key` or `key=value`")
        filters = InstanceFilters(state=self.state, node=self.node, name=self.name, search=self.search, tags=tags)
        if self.uuid:
            filters["uuids"] = [str(uuid) for uuid in self.uuid]
        return filters


class StartBody(StrictModel):
    boot: Literal["disk", "cdrom"] = Field(
        "disk", description="`cdrom`: a stopped guest tries drive 1 first, once. Its next reboot begins with its disk"
    )
    new_tpm: bool = Field(False, description="If the state of its TPM is missing, make a new TPM, without the secrets")


class StopBody(StrictModel):
    force: bool = Field(False, description="Cut the power without asking the guest")
    shutdown_seconds: ShutdownSeconds | None = Field(None, description="Overrides the instance's timeout for this stop")

    @field_validator("shutdown_seconds")
    @classmethod
    def _check_graceful(cls, seconds: int | None, info: ValidationInfo) -> int | None:
        if seconds is not None and info.data.get("force"):
            raise ValueError("cannot be combined with force, which does not wait for the guest")
        return seconds


class RebootBody(StrictModel):
    hard: bool = Field(False, description="Cut the power without asking the guest, then start it")


class ForkBody(StrictModel):
    name: Name | None = Field(None, description="Default: the source's name and `-fork`")
    force: bool = Field(False, description="Admin only: fork even if the node or the claim has no room")


class MigrateBody(StrictModel):
    node: Name | None = Field(None, description="The destination; admin only. Overrides labels, rules and affinity")
    bandwidth_mb: int | None = Field(
        None, ge=0, le=BANDWIDTH_MB_MAX, description="MiB/s; admin only. 0: no limit. Default: MIGRATION_BANDWIDTH_MB"
    )
    dry_run: bool = Field(default=False, description="Change nothing, and answer 200 with the likely destination")
    expected: Expected = Field(default_factory=dict)


class MigrationPreview(ResponseModel, json_schema_serialization_defaults_required=False):
    uuid: str
    node: str = Field(description="Its current node")
    to: str | None = Field(description="null for a tenant if SHOW_NODES_TO_TENANTS is false")
    expected_seconds: int
    warnings: list[str] = Field(
        [], description="Present if it would break the constraints of other instances, or leave a device's data behind"
    )


def instance_answer(view: InstanceView, held: Assignment | None = None, lacks: Sequence[Lack] = ()) -> InstanceAnswer:
    metadata = dict(view.request.get("metadata") or {})
    if (affinity := affinity_of(view.request)) is not None:
        metadata["affinity"] = affinity
    waiting = WaitingAnswer.of(view) if view.state is InstanceState.PENDING else None
    macs = view.guest.get("macs", [])
    return InstanceAnswer.of(
        view,
        snapshot_keep=shown_keep(view.request),
        virtual_hardware=VirtualHardwareAnswer.of(view.virtual_hardware),
        tpm_missing=view.virtual_hardware.tpm and view.guest.get(TPM_TROUBLE) == TpmTrouble.MISSING,
        mac_addresses=macs,
        interfaces=_interface_answers(view, macs),
        waiting=waiting,
        metadata=metadata,
        affinity=affinity,
        hardware=instance_hardware(held) if held else None,
        offline_pools=[lack.name for lack in lacks if lack.kind == "pool"],
        offline_networks=[lack.name for lack in lacks if lack.kind == "network"],
    )


def _interface_answers(view: InstanceView, reported_macs: list[str]) -> list[InterfaceAnswer]:
    if not view.request.get("networks"):
        return []
    interfaces = interfaces_of(view.uuid, view.request)
    macs = [interface.mac for interface in interfaces]
    if "interfaces" not in view.request and len(reported_macs) == len(macs):  # stored(0.1.0): its guests have others
        macs = reported_macs
    return [InterfaceAnswer.of(interface, mac=mac) for interface, mac in zip(interfaces, macs, strict=True)]
