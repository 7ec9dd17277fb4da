"""Which cores of the dedicated set a node can offer."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from fleet.measure.hardware.facts import Problem, Setup
from fleet.model.domains.domain import Domain
from fleet.model.hardware.cpu_list import cpu_list_text, parse_cpu_list
from fleet.model.hardware.hardware import CELLS_MAX, Core, core_part
from fleet.sysfs.topology import Cell, cpus_of

KEY: Final = "NODE_DEDICATED_CPUS"


def judge_cores(setup: Setup, cells: Sequence[Cell], domains: Sequence[Domain]) -> tuple[list[Core], list[Problem]]:
    cores, reasons = valid_cores(setup.cpus, cells)
    problems = [Problem(f"{KEY}: {reason}") for reason in reasons]
    for cell in cells:
        stranded = [core for core in cell.cores if core in cores]
        if stranded and (reason := why_unusable(cell)):
            cores = [core for core in cores if core not in stranded]
            text = f"{KEY}: no guest can get CPUs {_listed(stranded)}, because {reason}; remove them"
            problems.append(Problem(text, is_invalid=False))
    if not cores:
        return [], problems
    if intruders := intruders_of(setup, domains):
        shared = cpu_list_text(cpus_of(cells) - setup.cpus)
        return [], problems + [_intrusion(domain, shared) for domain in intruders]
    for domain in domains:
        held = domain.hardware
        # The ledger takes `8` and `8,40` for two cores, as after SMT was switched under a running guest.
        overlapping = [core for core in cores if core not in held.cores and not set(core).isdisjoint(held.cpus)]
        if overlapping and domain.state.holds_capacity:
            cores = [core for core in cores if core not in overlapping]
            text = f"{KEY}: the cores of CPUs {_listed(overlapping)} have changed under {domain.name}; stop it once"
            problems.append(Problem(text, is_invalid=False))
    return cores, problems


def why_unusable(cell: Cell) -> str | None:
    """Return why no guest can be placed in a cell."""
    if cell.number >= CELLS_MAX:
        return f"fleet uses only cells 0 to {CELLS_MAX - 1}, not cell {cell.number}"
    return None if cell.memory_mb else f"cell {cell.number} has no memory"


def intruders_of(setup: Setup, domains: Sequence[Domain]) -> list[Domain]:
    """Return the guests that can run on CPUs of the set which are not theirs."""
    intruders = []
    for domain in domains:
        is_confined_by_fleet = domain.owned and not domain.adopted
        if is_confined_by_fleet and setup.simulated:
            continue
        # A tenant can start an adopted guest at any time, and fleet would not pin it.
        can_run = domain.state.holds_capacity or domain.adopted
        allowed = parse_cpu_list(domain.allowed_cpus) or setup.cpus
        if can_run and (allowed & setup.cpus).difference(domain.hardware.cpus):
            intruders.append(domain)
    return sorted(intruders, key=lambda domain: domain.name)


def withdrawn_cpus(dedicated: frozenset[int], cells: Sequence[Cell], held: frozenset[int]) -> frozenset[int]:
    """Return the CPUs that ordinary guests do not get, whether they are offered or not."""
    online = cpus_of(cells)
    return online & (held if online <= dedicated else held | dedicated)


def commonest_size(cores: Sequence[Core]) -> int:
    """Return the size of core that accounts for the most threads."""
    threads = Counter(len(core) for core in cores for _ in core)
    return max(threads, key=lambda size: (threads[size], size), default=0)


def valid_cores(cpus: frozenset[int], cells: Sequence[Cell]) -> tuple[list[Core], list[str]]:
    """Return the cores of a set, and what is wrong with its other CPUs."""
    online = cpus_of(cells)
    reasons = []
    if absent := cpus - online:
        reasons.append(f"the host has no CPU {cpu_list_text(absent)} online; choose from {cpu_list_text(online)}")
    touched = sorted(core for cell in cells for core in cell.cores if cpus.intersection(core))
    cores = [core for core in touched if cpus.issuperset(core)]
    if cores and online <= cpus:
        reasons.append(
            f"{cpu_list_text(cpus)} leaves the host no threads; leave out a core, such as {core_part(cores[0])}"
        )
        cores = []
    if split := {cpu for core in touched if not cpus.issuperset(core) for cpu in core}:
        named = cpu_list_text(split & cpus)
        reasons.append(
            f"{named} is only half a core; add the sibling threads {cpu_list_text(split - cpus)}, or remove {named}"
        )
    size = commonest_size(cores)
    if others := [core for core in cores if len(core) != size]:
        reasons.append(f"all cores must have equally many threads, here {size}; remove {_listed(others)}")
    return [core for core in cores if len(core) == size], reasons


def _intrusion(domain: Domain, shared: str) -> Problem:
    if domain.owned and not domain.adopted:
        guest = f"the guest {domain.name}"
        remedy = "sf-worker moves it off; if this lasts, restart sf-worker and read its log"
    else:
        guest = f"the {'adopted' if domain.adopted else 'foreign'} guest {domain.hypervisor_name or domain.name}"
        remedy = f"pin it to {shared} with `virsh vcpupin` and `virsh emulatorpin`"
    return Problem(f"{KEY}: no core is offered while {guest} can run on the set; {remedy}", is_invalid=False)


def _listed(cores: Sequence[Core]) -> str:
    return cpu_list_text(cpu for core in cores for cpu in core)
