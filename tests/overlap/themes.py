"""What the runs of a seed are about: how their hosts are equipped, and which steps keep meeting."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace


@dataclass(frozen=True, kw_only=True)
class Theme:
    subject: Mapping[str, float] = field(default_factory=dict)  # as in `swarm.SUBJECTS`; empty: the seed chooses
    weights: Mapping[str, float] = field(default_factory=dict)  # in place of those that the seed gives these steps
    create: str = "create"  # the step that makes the first instances
    has_hardware: bool = False  # cores, pages and devices
    has_pools: bool = False
    # The chance that the workers do all that is due before the next step. Slow workers let requests pile up, and
    # prompt workers let a run get far.
    promptness: Sequence[float] = (0, 0, 0, 0.3, 0.7)


GENERAL = Theme()
GROUPS = Theme(weights={"create_group": 8, "delete": 3}, create="create_group")
RARE_COMMANDS = Theme(weights={"adopt": 3, "backtest": 0.7})
CANCELLED_RESIZES = Theme(subject={"resize": 5, "disk_gb": 6, "fork": 8, "cancel": 5, "run": 0.3}, promptness=(0,))
HARDWARE = Theme(
    subject={"power": 2, "stop": 2, "resize": 0.5, "migrate": 1.5, "power_off": 0.5, "cancel": 1, "disturb": 1},
    weights={"create_with": 5, "refit": 12, "equip": 1.5},
    create="create_with",
    has_hardware=True,
)
DATA_DISKS = Theme(
    subject={"power": 1, "migrate": 1, "snapshot": 1, "fork": 1, "power_off": 0.5, "cancel": 1, "disturb": 1},
    weights={
        "create_with_disks": 2,
        "add_disk": 5,
        "resize_disk": 3,
        "remove_disk": 5,
        "leave_out": 0.5,
        "hold_disks": 1,
        "release_disks": 2,
    },
    create="create_with_disks",
    has_pools=True,
)
FAILING_COPIES = replace(
    DATA_DISKS,
    subject={"snapshot": 3, "fork": 3, "delete": 3, "power": 1, "cancel": 0.5, "power_off": 0.2, "run": 0.5},
    weights={"create_with_disks": 5, "fail_copy": 8, "limit_snapshots": 0.5, "remove_disk": 2},
)
OFFLINE_POOLS = replace(
    DATA_DISKS,
    subject={"power": 1.5, "force-stop": 6, "migrate": 1.5, "snapshot": 1, "fork": 1, "cancel": 1, "lose_storage": 1},
    weights={"create_with_disks": 2, "lose_pool": 3, "regain_storage": 1.5, "add_disk": 1, "remove_disk": 1},
)
REUSED_NAMES = replace(
    DATA_DISKS,
    subject={"snapshot": 1.5, "scheduled": 2, "power": 2.5, "power_off": 0.2, "damage": 0.2, "create_from": 0.2},
    weights={"create_with_disks": 1, "remove_disk": 6, "reuse_name": 12, "restore_disks": 4, "leave_out": 0.5},
    promptness=(0.3, 0.7, 1),
)
RESTORED_LEDGER = replace(
    DATA_DISKS,
    subject={"migrate": 1.5, "delete": 1, "update": 1, "protect": 4, "snapshot": 0.7, "power": 0.7, "power_off": 0.2},
    weights={
        "create_with_disks": 1,
        "back_up": 8,
        "restore_ledger": 2.5,
        "rebuild_ledger": 0.7,
        "purge": 1,
        "add_disk": 1.5,
        "remove_disk": 1.5,
    },
    promptness=(0, 0.3, 0.7, 0.7),
)
LEFTOVERS = replace(
    DATA_DISKS,
    subject={"power_off": 1.5, "snapshot": 1.5, "migrate": 1, "remove_lost": 0.5, "power_on": 2, "delete": 0.3},
    weights={"create_with_disks": 2, "purge": 4},
    promptness=(0.3, 0.7),
)
ROOT_POOLS = Theme(
    weights={"create_in_pool": 3, "add_disk": 0.5, "remove_disk": 0.5}, create="create_in_pool", has_pools=True
)
DISK_MOVES = replace(
    DATA_DISKS,
    subject={"power": 1, "migrate": 0.7, "power_off": 1, "cancel": 1, "disturb": 1.5, "kill_worker": 1, "halt": 1},
    weights={"create_with_disks": 2, "move_disk": 14, "assume_current": 3, "lose_pool": 0.5, "purge": 1},
)
RESCUES = replace(
    DATA_DISKS,
    subject={"power": 2, "stop": 4, "drain": 1, "power_off": 0.7, "cancel": 1, "disturb": 1, "halt": 1, "fork": 0.5},
    weights={"create_in_pool": 2, "rescue": 25, "lose_pool": 0.5},
    promptness=(0, 0.3, 0.7),
)
CDROMS = Theme(
    subject={"power": 3, "migrate": 1.5, "fork": 0.5, "power_off": 0.7, "cancel": 1, "disturb": 1, "kill_worker": 1},
    weights={"insert": 15, "eject": 6, "boot_from_cdrom": 4, "remove_iso": 3, "lose_iso": 1},
    promptness=(0.3, 0.7),
)
NETWORKS = Theme(
    subject={"power": 3, "stop": 4, "migrate": 1, "snapshot": 0.5, "restore": 1, "power_off": 0.5, "disturb": 1},
    weights={"networks": 25},
    promptness=(0.3, 0.7),
)
BUSY_MIGRATIONS = Theme(
    subject={"migrate": 3, "resize": 1, "cancel": 1, "disturb": 1, "kill_worker": 1, "power_off": 0.5, "delete": 0.3},
    weights={"dirty_memory": 3, "finish": 6},
)
RECREATES = Theme(
    subject={"snapshot": 3, "delete": 4, "migrate": 0.7, "power_off": 1, "remove_lost": 1, "disturb": 1, "cancel": 1},
    weights={"recreate": 15, "back_up": 1, "restore_ledger": 0.5, "rebuild_ledger": 0.5},
    promptness=(0.3, 0.7, 1),
)
TAKEOVERS = Theme(
    subject={"power": 4, "stop": 4, "delete": 0.5, "power_off": 0.5, "disturb": 1, "cancel": 1, "kill_worker": 0.5},
    weights={
        "adopt": 8,
        "begin_import": 8,
        "take_over": 6,
        "back_up": 0.5,
        "restore_ledger": 0.3,
        "rebuild_ledger": 0.5,
    },
    promptness=(0.3, 0.7, 1),
)
FIRMWARE = Theme(
    subject={"power": 4, "stop": 2, "migrate": 1, "power_off": 1, "cancel": 1, "disturb": 1, "kill_worker": 1},
    weights={"tpm": 8, "reset_variables": 6, "new_tpm": 8},
    promptness=(0.3, 0.7),
)
REINSTALLED_HOSTS = replace(
    DATA_DISKS,
    subject={
        "snapshot": 3,
        "power": 0.5,
        "migrate": 0.7,
        "delete": 0.3,
        "cancel": 1,
        "disturb": 1,
        "power_off": 0.3,
        "remove_lost": 1,
        "kill_worker": 1,
    },
    weights={"create_with_disks": 2, "reinstall": 3, "restore_guests": 10, "lose_pool": 0.5},
    promptness=(0.3, 0.7),
)
CHAINS = replace(
    REUSED_NAMES,
    subject={"snapshot": 4, "scheduled": 2, "power": 1.5, "power_off": 0.3, "damage": 0.3, "create_from": 0.2},
    weights={"create_with_disks": 1, "delete_snapshot": 4, "verify_snapshot": 3, "remove_disk": 1},
)
_BY_LAST_DIGIT = (
    HARDWARE,
    DATA_DISKS,
    ROOT_POOLS,
    GENERAL,
    RARE_COMMANDS,
    FAILING_COPIES,
    OFFLINE_POOLS,
    REUSED_NAMES,
    RESTORED_LEDGER,
    LEFTOVERS,
)


def theme_of(seed: int) -> Theme:
    if seed % 80 == 43:
        return RESCUES
    if seed % 80 == 72:
        return CDROMS
    if seed % 80 == 23:
        return RECREATES
    if seed % 80 == 64:
        return REINSTALLED_HOSTS
    if seed % 80 == 24:
        return TAKEOVERS
    if seed % 80 == 44:
        return FIRMWARE
    if seed % 80 == 57:
        return CHAINS
    if seed % 80 == 3:
        return NETWORKS
    if seed % 40 == 33:
        return BUSY_MIGRATIONS
    return DISK_MOVES if seed % 20 == 11 else _BY_LAST_DIGIT[seed % 10]
