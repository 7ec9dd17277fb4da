"""Draws the NUMA cells of a node, with one character for each core, and describes the hardware of an instance."""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import cycle
from string import ascii_lowercase, ascii_uppercase
from typing import Any, Final

from fleet.cli.printing.output import Output, wrap
from fleet.model.capacity.supply import UNKNOWN_NAMESPACE
from fleet.model.hardware.cpu_list import cpu_list_text

Part = Mapping[str, Any]
Use = tuple[str, tuple[str, ...]]  # its description, and the uuids of the holders, whose names need not be unique

WIDTH_MAX: Final = 100
LABEL_WIDTH: Final = 12
CORES_PER_BLOCK: Final = 8
BAR_WIDTH: Final = 17  # like two blocks of cores
FREE: Final = "free"
NOT_OFFERED: Final = "no longer offered"


def print_hardware(output: Output, hardware: Part) -> None:
    for cell in hardware["cells"]:
        output.text("\nwithout a cell" if cell["number"] is None else f"\ncell {cell['number']}", style="bold")
        if cell["cores"]:
            _print_row(output, "cores", _core_lines(cell["cores"]))
        if cell["memory"]:
            _print_row(output, "memory", _memory_lines(cell["memory"]))
        for pool in cell["huge_pages"]:
            _print_row(output, f"{size_text(pool['size_mb'])} pages", _memory_lines(pool))
        _print_row(output, "devices", _device_lines(cell["device_groups"]))
    if hardware["locked_memory"]:
        output.text("\nlocked memory, outside huge pages", style="bold")
        _print_row(output, "all cells", _memory_lines(hardware["locked_memory"]))
    if hardware["problems"]:
        output.text("\nhardware problems", style="bold red")
    for problem in hardware["problems"]:
        output.text(f"  {problem}")


def describe_held(hardware: Part) -> dict[str, Any]:
    """Return the lines of `fleet instance show`."""
    return {
        "cell": hardware["cell"],
        "host_cpus": cpu_list_text(cpu for core in hardware["cores"] for cpu in core),
        "devices": ", ".join(f"{device['name']} at {device['address']}" for device in hardware["devices"]),
    }


def size_text(size_mb: int) -> str:
    """Spell a size as an option takes it."""
    return f"{size_mb // 1024}G" if size_mb and size_mb % 1024 == 0 else f"{size_mb}M"


def _print_row(output: Output, label: str, texts: Iterator[str]) -> None:
    width = min(output.width or WIDTH_MAX, WIDTH_MAX) - LABEL_WIDTH
    margin = f"  {label}"
    for text in texts:
        for line in wrap(text, width, hang=0):
            output.text(margin.ljust(LABEL_WIDTH) + line)
            margin = ""


def _core_lines(cores: Sequence[Part]) -> Iterator[str]:
    letters = cycle(ascii_uppercase + ascii_lowercase)
    marks: dict[Use, str] = defaultdict(lambda: next(letters), {(FREE, ()): "."})
    cpus: dict[Use, list[int]] = defaultdict(list)
    strip = ""
    for core in cores:
        use = (_use_of(core), tuple(holder["instance"] for holder in core["holders"]))
        strip += marks[use]
        cpus[use] += core["cpus"]
    yield " ".join(strip[start : start + CORES_PER_BLOCK] for start in range(0, len(strip), CORES_PER_BLOCK))
    for use, numbers in cpus.items():
        threads = "1 thread" if len(numbers) == 1 else f"{len(numbers)} threads"
        yield f"{marks[use]} {use[0]}: {threads} ({cpu_list_text(numbers).replace(',', ', ')})"


def _memory_lines(part: Part) -> Iterator[str]:
    total_mb = part["total"]
    used_mb = part["used"]
    filled = math.ceil(BAR_WIDTH * used_mb / max(total_mb, used_mb, 1))
    if not total_mb:
        state = NOT_OFFERED
    elif used_mb > total_mb:
        state = f"{used_mb} MiB held, but only {total_mb} MiB offered"
    else:
        state = f"{total_mb - used_mb} of {total_mb} MiB free"
    yield f"{'█' * filled:░<{BAR_WIDTH}}  {state}"
    for holder in part["holders"]:
        yield f"{_name_of(holder)}: {holder['amount']} MiB"


def _device_lines(groups: Sequence[Part]) -> Iterator[str]:
    """A card can have 128 functions, so those with the same use share a line. A plus joins an IOMMU group."""
    addresses = defaultdict(list)
    for group in groups:
        devices = group["devices"]
        addresses[devices[0]["name"], _use_of(group)].append(" + ".join(device["address"] for device in devices))
    for (name, use), listed in addresses.items():
        yield f"{name}, {use}: {', '.join(listed)}"


def _use_of(unit: Part) -> str:
    if not unit["used"] and unit.get("kept_for"):
        owner = "an unknown namespace" if unit["kept_for"] == UNKNOWN_NAMESPACE else unit["kept_for"]
        return f"kept for {owner}" if unit["total"] else f"kept for {owner} ({NOT_OFFERED})"
    if not unit["used"]:
        return FREE
    holders = " and ".join(map(_name_of, unit["holders"])) or "in use"
    return holders if unit["total"] else f"{holders} ({NOT_OFFERED})"


def _name_of(holder: Part) -> str:
    name = f"{holder['namespace']}/{holder['name']}"
    return f"{name} (incoming)" if holder["incoming"] else name
