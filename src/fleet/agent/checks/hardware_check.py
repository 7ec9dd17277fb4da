"""The part of `fleet node check` about dedicated cores, huge pages and devices."""

from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from fleet.config import Settings
from fleet.measure.hardware.facts import Problem, Setup
from fleet.measure.hardware.judge import judge
from fleet.measure.hardware.meter import ThisHardware, entries_or_problems
from fleet.measure.hardware.pages import stranded_pages
from fleet.measure.hardware.suggestion import inventory_lines
from fleet.model.domains.domain import Domain
from fleet.model.hardware.cpu_list import cpu_list_text
from fleet.model.nodes.findings import OFFER, Finding, Verdict
from fleet.sysfs import ROOT
from fleet.sysfs.topology import reserved_mb


def check_hardware(
    settings: Settings, domains: Sequence[Domain] | None, gpus: Collection[str] | None, root: Path = ROOT
) -> Iterator[Finding]:
    """`domains` and `gpus` are None if they are unknown."""
    source = ThisHardware(settings.node_devices_file, root)
    try:
        host = source.host(with_devices=True)
        pages = source.pages()
    except (OSError, ValueError) as error:
        verdict = Verdict.FAILED if settings.node_dedicated_cpus or settings.node_devices_file else Verdict.SKIPPED
        yield Finding("hardware", verdict, f"the host's hardware cannot be read: {error}", "mount /sys and /proc")
        return
    entries, file_problems = entries_or_problems(source)
    setup = Setup(cpus=settings.node_dedicated_cpus, entries=entries, counted=settings.node_custom_resources, gpus=gpus)
    judgement = judge(setup, host, domains)
    for problem in (*map(Problem, file_problems), *judgement.problems, *stranded_pages(host.cells, pages)):
        yield Finding("hardware", Verdict.FAILED if problem.is_invalid else Verdict.WARNING, problem.text)
    for cell in host.cells:
        if cpus := [cpu for core in cell.cores if core in judgement.cores for cpu in core]:
            yield Finding("cores", Verdict.OK, f"cell {cell.number} offers the CPUs {cpu_list_text(cpus)}")
        if pages_mb := reserved_mb(pool for pool in pages if pool.cell == cell.number):
            yield Finding("pages", Verdict.OK, f"cell {cell.number} has {pages_mb} MiB in huge pages")
    for entry in entries:
        groups = [group for group in judgement.groups if group.name == entry.name]
        if addresses := [device.address for group in groups for device in group.devices]:
            yield Finding("devices", Verdict.OK, f"{entry.name} offers {', '.join(addresses)}")
    if lines := inventory_lines(setup, host, pages, domains or (), settings.node_cpu_reservation_threads):
        yield Finding(OFFER, Verdict.OK, "\n".join(lines))
