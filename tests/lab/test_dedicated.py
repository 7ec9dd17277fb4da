"""Dedicated cores and huge pages, as the kernels of the hypervisors and of the guests see them."""

import contextlib
import re
from collections import Counter

from tests.lab.guests import created
from tests.lab.lab import wait_for
from tests.lab.machines import CELLS

SHARED = {"h1": {0, 3}, "h2": {0, 3, 4}}
DEDICATED = "--dedicated --huge-pages 2M"
RESTART = "systemctl restart sf-resources sf-worker"


def allowed_cpus(guest, machine) -> tuple[list[set[int]], set[int]]:
    """Return `Cpus_allowed_list` of each vCPU, and the union of those of all other threads."""
    status = machine.run(
        f"grep -shE '^(Name|Cpus_allowed_list):' /proc/{guest.qemu_pid(machine)}/task/*/status", check=False
    )
    vcpus = []
    others = set()
    for name, listed in sorted(re.findall(r"Name:\t(.*)\nCpus_allowed_list:\t(.*)", status)):
        ranges = [[int(number) for number in entry.split("-")] for entry in listed.split(",")]
        cpus = {cpu for bounds in ranges for cpu in range(bounds[0], bounds[-1] + 1)}
        if name.startswith("CPU "):
            vcpus.append(cpus)
        else:
            others |= cpus
    print(f"{guest.name} on {machine.name}: vCPUs on {vcpus}, other threads on {others}")
    return vcpus, others


def pages_by_cell(guest, machine) -> Counter[int]:
    maps = machine.run(f"grep ' huge ' /proc/{guest.qemu_pid(machine)}/numa_maps", check=False)
    pages = Counter()
    for cell, count in re.findall(r" N(\d+)=(\d+)", maps):
        pages[int(cell)] += int(count)
    return pages


def allowed_cells(guest, machine) -> set[str]:
    status = machine.run(f"grep -sh ^Mems_allowed_list /proc/{guest.qemu_pid(machine)}/task/*/status", check=False)
    return {line.split()[1] for line in status.splitlines()}


def assert_prefers(guest, machine, cell: int) -> None:
    """Neither a memory policy nor a cgroup may keep QEMU from the other cell."""
    maps = machine.run(f"cat /proc/{guest.qemu_pid(machine)}/numa_maps")
    # Since Linux 5.15, a preference can be a list of cells: `prefer (many):0`.
    policies = {line.split()[1] for line in maps.replace("prefer (many)", "prefer").splitlines()}
    assert policies - {"default"} == {f"prefer:{cell}"}
    assert allowed_cells(guest, machine) == {"0-1"}


def assert_placed(guest, machine, *, cell: int, cpus: list[int]) -> None:
    vcpus, others = allowed_cpus(guest, machine)
    assert vcpus == [{cpu} for cpu in cpus]
    assert others
    assert others <= CELLS[cell] & {*cpus, *SHARED[machine.name]}
    assert pages_by_cell(guest, machine) == {cell: 64}
    assert_prefers(guest, machine, cell)
    assert not guest.may_be_merged(machine)


@contextlib.contextmanager
def dedicated_set(machine, cpus: str | None):
    line = f"NODE_DEDICATED_CPUS={cpus}" if cpus else ""
    machine.run(f"sed -i.before 's/^NODE_DEDICATED_CPUS=.*/{line}/' /etc/sf/config; {RESTART}")
    try:
        yield
    finally:
        machine.run(f"mv /etc/sf/config.before /etc/sf/config; {RESTART}")


def test_live_migration_takes_other_cores_and_local_pages(lab):
    with (
        created(lab, "db", f"--node h2 --cpus 2 {DEDICATED}") as db,
        created(lab, "beside", f"--node h2 {DEDICATED}") as beside,
        created(lab, "there", f"--node h1 {DEDICATED}") as there,
    ):
        db.wait_for_boot()
        boot_id = db.boot_id()
        topology = "cd /sys/devices/system/cpu; cat cpu?/topology/core_id cpu?/topology/physical_package_id"
        assert db.run(topology).split() == ["0", "1", "0", "0"]
        assert_placed(db, lab.h2, cell=0, cpus=[1, 2])
        assert_placed(beside, lab.h2, cell=1, cpus=[5])
        assert_placed(there, lab.h1, cell=0, cpus=[1])

        lab.complete("instance migrate db --to h1")

        db.assert_confined_kvm(lab.h1)
        assert db.boot_id() == boot_id
        assert_placed(db, lab.h1, cell=1, cpus=[4, 5])
        assert_placed(there, lab.h1, cell=0, cpus=[1])
        assert lab.h2.run("cat /sys/devices/system/node/node0/hugepages/hugepages-2048kB/free_hugepages") == "128"


def test_ordinary_guest_leaves_a_new_set_and_that_of_its_destination(lab):
    with contextlib.ExitStack() as guests:
        with dedicated_set(lab.h2, None):
            web = guests.enter_context(created(lab, "web", "--node h2"))
            assert allowed_cpus(web, lab.h2)[0] == [CELLS[0] | CELLS[1]]
            assert web.may_be_merged(lab.h2)
        wait_for(lambda: lab.has_room("--node h2 --dedicated"), "h2 offers its cores")
        assert allowed_cpus(web, lab.h2) == ([SHARED["h2"]], SHARED["h2"])

        lab.complete("instance migrate web --to h1")

        assert allowed_cpus(web, lab.h1) == ([SHARED["h1"]], SHARED["h1"])


def test_stopped_guest_becomes_dedicated_and_avoids_pages_that_are_gone(lab):
    pool = "/sys/devices/system/node/node0/hugepages/hugepages-2048kB/nr_hugepages"
    with created(lab, "db", "--node h1") as db:
        lab.complete("instance stop db --force")
        lab.complete(f"instance resize db {DEDICATED}")
        lab.h1.run(f"echo 32 >{pool}")
        try:
            lab.complete("instance start db")
        finally:
            lab.h1.run(f"echo 128 >{pool}")
        assert_placed(db, lab.h1, cell=1, cpus=[4])

        lab.complete("instance stop db --force")
        lab.complete("instance resize db --huge-pages off")
        lab.complete("instance start db")

        db.wait_for_boot()
        assert pages_by_cell(db, lab.h1) == {}
        assert allowed_cpus(db, lab.h1)[0] == [{4}]
        assert_prefers(db, lab.h1, cell=1)


def test_guest_with_pages_of_a_wholly_dedicated_cell_is_not_bound_to_it(lab):
    all_pages_of_a_cell = {"options": "--node h1 --huge-pages 2M", "memory": "256M"}
    with dedicated_set(lab.h1, "1-5"):
        wait_for(lambda: lab.has_room("--node h1 --dedicated --cpus 3"), "h1 offers all cores of cell 1")
        with created(lab, "near", **all_pages_of_a_cell) as near, created(lab, "far", **all_pages_of_a_cell) as far:
            assert pages_by_cell(near, lab.h1) == {0: 128}

            wait_for(lambda: allowed_cells(far, lab.h1) == {"0-1"}, "QEMU may use both cells")

            assert pages_by_cell(far, lab.h1) == {1: 128}
