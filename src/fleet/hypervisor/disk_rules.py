"""What every driver refuses to do with a disk."""

from fleet.model.disks import ROOT
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused, unfit_request


def asleep() -> HypervisorError:
    return refused("the guest is asleep; start it first")


def disk_in_use(name: str, cause: str) -> HypervisorError:
    return HypervisorError(Fault.DISK_IN_USE, f"the guest has not released disk {name}: {cause}", by_request=True)


def require_data_disk(name: str) -> None:
    if name == ROOT:
        raise unfit_request("the root disk cannot be removed")


def lacks_disk(name: str) -> HypervisorError:
    return unfit_request(f"disk {name} may hold data, but the running guest lacks it; stop the guest first")


def lacks_file(name: str, way_back: str = "put it back") -> HypervisorError:
    other_way = "restore a snapshot" if name == ROOT else "remove the disk"
    return refused(f"the file of disk {name} is missing; {way_back}, or {other_way}")


def spare_in_use(name: str, pool: str) -> HypervisorError:
    return HypervisorError(Fault.DISK_IN_USE, f"the guest may need its disk {name} in pool {pool}, so that copy stays")
