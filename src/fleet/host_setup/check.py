"""Compares the role's variables with the host, and changes nothing."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fleet.config.device_file import read_device_file
from fleet.host_setup import huge_pages, virtual_functions
from fleet.host_setup.apply import with_removed_cards, with_removed_sizes
from fleet.host_setup.record import SetupRecord
from fleet.measure.hardware import judge
from fleet.model.config.machine_config import MACHINE_KEYS
from fleet.model.hardware.cpu_list import parse_cpu_list
from fleet.model.hardware.device_file import parse_device_file
from fleet.model.hardware.gpu_report import pci_address
from fleet.model.hardware.page_reservation import parse_reservation


def check(root: Path, values: Mapping[str, Any]) -> list[str]:
    """Return the problems. `values` is the role's `sf_hardware_values`, and the API's answer as `node`."""
    record = SetupRecord.read(root)
    entries = parse_device_file(values["devices"])
    if not entries and values["devices_file"]:
        entries = read_device_file(Path(values["devices_file"]))
    problems = judge.refusals(
        root,
        parse_cpu_list(str(values["dedicated_cpus"])),
        entries,
        counted=set(MACHINE_KEYS["NODE_CUSTOM_RESOURCES"].parse(values["custom_resources"]) or ()),
        gpus={pci_address(card["pci_bus_id"]) for card in values["gpus"] if card.get("pci_bus_id")},
    )
    pages = with_removed_sizes(parse_reservation(values["huge_pages"]), record)
    refusals = huge_pages.refusals(root, pages, values["host_memory_mb"])
    refusals += huge_pages.broken_promises(root, pages, _held_pages_mb(values.get("node", {})))
    problems += [f"sf_node_huge_pages: {text}" for text in refusals]
    for entry in with_removed_cards(entries, record):
        functions = virtual_functions.existing(root, entry.card) or record.functions.get(entry.card, ())
        if refusal := virtual_functions.refusal(root, entry.card, entry.count, functions):
            problems.append(f"{entry.name}: {refusal}")
    return problems


def _held_pages_mb(node: Mapping[str, Any] | None) -> dict[tuple[int, int], int] | None:
    if node is None:
        return None
    cells = node["hardware"]["cells"] if node.get("hardware") else []
    return {(cell["number"], pool["size_mb"] * 1024): pool["used"] for cell in cells for pool in cell["huge_pages"]}
