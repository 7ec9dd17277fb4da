"""The faults of a machine that outlast its restart."""

from enum import StrEnum


class Defect(StrEnum):
    NO_POWER = "no power"  # the BMC has none either
    CUT_OFF = "cut off"  # from the other hosts; its guests, Ceph and its BMC are on other networks
    NO_CEPH = "no Ceph"
    STUCK_QEMU = "stuck QEMU"  # while it has no Ceph, its guests cannot be ended
    NO_UPLINK = "no uplink"
    DISK_HANGS = "disk hangs"
    DISK_FULL = "disk full"
    SILENT_BMC = "silent BMC"
