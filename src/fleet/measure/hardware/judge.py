"""Compares a node's configuration with its host and its guests, for sf-resources, `fleet node check` and the role."""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import NamedTuple

from fleet.measure.hardware.cores import judge_cores
from fleet.measure.hardware.devices import Groups, judge_devices
from fleet.measure.hardware.facts import HostFacts, Problem, Setup, read_host
from fleet.model.domains.domain import Domain
from fleet.model.hardware.device_file import DeviceEntry
from fleet.model.hardware.hardware import Core


class Judgement(NamedTuple):
    cores: list[Core]
    groups: Groups
    problems: list[Problem]


def judge(setup: Setup, host: HostFacts, domains: Sequence[Domain] | None) -> Judgement:
    """A problem withholds only what it affects. `domains` is None if they are unknown."""
    cores, core_problems = judge_cores(setup, host.cells, domains or ())
    groups, device_problems = judge_devices(setup, host, domains or ())
    problems = core_problems + device_problems + _bound_guests(host, domains or ())
    if domains is None and (cores or groups):
        text = "no core or device is offered while the node's guests are unknown; check that libvirt answers"
        return Judgement([], {}, [*problems, Problem(text, is_invalid=False)])
    return Judgement(cores, groups, problems)


def _bound_guests(host: HostFacts, domains: Sequence[Domain]) -> list[Problem]:
    """stored(0.3.0): it bound a guest's memory to its cell, and libvirt cannot undo that while the process lives."""
    if len([cell for cell in host.cells if cell.memory_mb]) < 2:
        return []
    bound = [domain for domain in domains if domain.is_bound_to_cell and domain.state.holds_capacity]
    return [
        Problem(
            f"{domain.name} ({domain.uuid}) is bound to cell {domain.hardware.cell}, so the kernel can kill it when "
            f"that cell is full; {'stop and start it' if domain.has_devices else 'migrate it, or stop and start it'}",
            is_invalid=False,
        )
        for domain in sorted(bound, key=lambda domain: domain.uuid)
    ]


def refusals(
    root: Path,
    cpus: frozenset[int],
    entries: Sequence[DeviceEntry],
    *,
    counted: Collection[str] = (),
    gpus: Collection[str] = (),
) -> list[str]:
    """Return why the role must not install a configuration. Its virtual functions need not exist yet."""
    setup = Setup(cpus=cpus, entries=entries, counted=counted, gpus=gpus)
    judgement = judge(setup, read_host(root, with_devices=bool(entries)), ())
    return [problem.text for problem in judgement.problems if problem.is_invalid]
