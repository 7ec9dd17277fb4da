"""Which changes of its hardware a guest can take. Every driver follows these rules."""

from fleet.hypervisor.contract import MigrationSpec
from fleet.model.domains.domain import Domain
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import refused
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment


def takes_size(domain: Domain, spec: DomainSpec) -> bool:
    """Whether `assign` also sets the vCPUs and the memory, because cores or pages depend on them."""
    return any(hardware.cores or hardware.page_size_mb for hardware in (domain.hardware, spec.hardware))


def is_assigned(domain: Domain, spec: DomainSpec) -> bool:
    """An adopted domain keeps what its owner has given it."""
    return domain.adopted or (domain.hardware == spec.hardware and _keeps_size_and_gpus(domain, spec))


def require_assignable(domain: Domain, spec: DomainSpec, *, has_process: bool, is_saved: bool) -> None:
    if has_process:
        raise refused(f"{domain.name} is running, so its cores, huge pages and devices cannot change; stop it first")
    if is_saved and not (_look_alike(domain.hardware, spec.hardware) and _keeps_size_and_gpus(domain, spec)):
        raise refused(f"{domain.name} is asleep, and its saved memory needs hardware of the same kind; stop it first")


def require_threads(domain: Domain, cpus: int) -> None:
    threads = len(domain.hardware.cpus)
    if 0 < threads < cpus:
        raise refused(f"{domain.name} has {threads} dedicated threads, too few for {cpus} vCPUs; stop it first")


def hardware_on_arrival(domain: Domain, spec: MigrationSpec, *, is_saved: bool) -> Assignment:
    """Return what a migration writes into the definition; REFUSED if the guest cannot move."""
    if not spec.running and not is_saved:
        return NO_HARDWARE
    if domain.has_devices:
        raise refused(f"{domain.name} has a device of this host, so it can move only while it is stopped")
    if not _look_alike(domain.hardware, spec.hardware):
        raise refused(f"{domain.name} needs cores and huge pages of the same size on the other node; stop it first")
    return spec.hardware


def _keeps_size_and_gpus(domain: Domain, spec: DomainSpec) -> bool:
    if takes_size(domain, spec) and (domain.vcpus, domain.memory_mb) != (spec.cpus, spec.memory_mb):
        return False
    return set(domain.gpu_uuids) == set(spec.gpu_uuids)


def _look_alike(old: Assignment, new: Assignment) -> bool:
    """Whether a guest can continue on the new hardware without a boot."""
    has_same_topology = (len(old.cores), old.threads_per_core) == (len(new.cores), new.threads_per_core)
    return has_same_topology and old.page_size_mb == new.page_size_mb and old.groups == new.groups
