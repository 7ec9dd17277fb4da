"""Finds the second names that a run would give to a bridge which a cluster network restricts."""

import json
import sys
from collections.abc import Callable, Sequence
from itertools import permutations
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5] / "src"))

# fleet need not be installed on the controller.
from fleet.model.networks.network import NetworkKind, parse_networks

INSTALLED = "NODE_NETWORKS="


def new_second_names(networks: str, found: Sequence[str]) -> list[tuple[str, str]]:
    """Return each new pair of names for one bridge, in both orders. `found` is what preflight.yml saw on the host.

    A pair that the host has already must not hold up an upgrade: guests may use both names.
    """
    installed = next((line.removeprefix(INSTALLED) for line in found if line.startswith(INSTALLED)), "")
    try:
        present = _pairs(installed.strip("'\""))
    except ValueError:  # the file was edited by hand, and this run replaces it
        present = set()
    return sorted(_pairs(networks) - present)


def _pairs(networks: str) -> set[tuple[str, str]]:
    attached = [network for network in parse_networks(networks) if network.kind is not NetworkKind.USER]
    return {
        (first.name, second.name)
        for first, second in permutations(attached, 2)
        if (first.kind, first.source) == (second.kind, second.source)
    }


def second_name_faults(pairs: Sequence[Sequence[str]], listing: str) -> list[str]:
    """`listing` is the output of `fleet --json network list`."""
    records = json.loads(listing)["items"]
    restricting = {
        record["node_network"]: record["name"] for record in records if record["namespaces"] or record["range"]
    }
    return [
        f"{second} would be a second name for the bridge of {first}, which network {restricting[first]} restricts"
        for first, second in pairs
        if first in restricting
    ]


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"sf_new_second_names": new_second_names, "sf_second_name_faults": second_name_faults}
