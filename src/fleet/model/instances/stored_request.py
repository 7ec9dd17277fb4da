"""The type of a request as the ledger and the domains store it. At run time it is the dict that JSON gives."""

from collections.abc import Container, Mapping, Sequence
from typing import Any, cast

from typing_extensions import TypedDict


class StoredRequest(TypedDict, total=False, closed=True):
    """An `InstanceRequest` without the fields that have their default. `parse_stored_request` validates it."""

    name: str
    namespace: str
    cpus: int
    memory_mb: int
    disk_gb: int
    pool: str
    max_cpus: int
    max_memory_mb: int
    dedicated: bool
    huge_pages_mb: int
    image: str
    cdroms: Sequence[str]
    virtual_hardware: Mapping[str, Any]
    variables_reset: str
    snapshot: str
    snapshot_every_seconds: int
    snapshot_keep: int
    snapshot_policy: str
    data_disks: Sequence[Mapping[str, Any]]
    ssh_keys: Sequence[str]
    user_data: str
    networks: Sequence[str]
    fixed_addresses: Mapping[str, Mapping[str, Any]]
    interfaces: Mapping[str, Mapping[str, Any]]
    basic_filters: Sequence[int]
    identity: Mapping[str, Any]
    tags: Mapping[str, str]
    notes: str
    affinity: Mapping[str, Any]
    metadata: Mapping[str, Any]
    placement: Mapping[str, Any]
    placement_rules: Sequence[Mapping[str, Any]]
    region: str
    arch: str
    gpus: int
    gpu_kind: str
    gpu_profile: str
    custom_resources: Mapping[str, int]
    strategy: str
    sleep_after_idle_seconds: int
    restart: str
    shutdown_seconds: int
    disk_iops: int
    disk_rate_mb: int
    network_rate_mb: int
    wait_for_capacity_seconds: int
    stopped: bool
    external: bool

    @staticmethod  # type: ignore[misc]  # a TypedDict has no methods, but pydantic looks for this hook
    def __get_pydantic_core_schema__(_source: Any, handler: Any) -> Any:
        """A node call carries it unchecked and unchanged, because a domain keeps it as the ledger has it."""
        return handler.generate_schema(Mapping[str, Any])


def only_fields(request: Mapping[str, Any], names: Container[str]) -> StoredRequest:
    return cast(StoredRequest, {name: value for name, value in request.items() if name in names})


def without_fields(request: StoredRequest, names: Container[str]) -> StoredRequest:
    return cast(StoredRequest, {name: value for name, value in request.items() if name not in names})
