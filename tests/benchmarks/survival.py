"""`SURVIVE=node`: how full fleets get, whether they survive, and what it costs a create."""

import statistics
from collections import Counter
from dataclasses import replace

from tests.benchmarks import ledger_steps
from tests.benchmarks.create_comparison import Variant, in_turns, on_site
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, PEER, against_peer, compared_releases, placing_sites
from tests.servers import MariaDBServer, wait_until
from tests.support.placement import surviving

NODES = 1000
SETTINGS = {"SURVIVE": "node", "RAM_OVERCOMMIT_RATIO": "1.0", "CPU_OVERCOMMIT_RATIO": "4.0"}
SMALL = {"cpus": 1, "memory_mb": 256, "disk_gb": 1}  # so that the measurement hardly fills the fleet
ROUNDS_MAX = 3


def filled_fleets() -> list[Figure]:
    figures = []
    failing = 0
    for kind in surviving.KINDS:
        worlds = [surviving.filled(kind, seed, surviving.planner_admits) for seed in range(kind.fleets)]
        limits = [surviving.filled(kind, seed, surviving.search_admits) for seed in range(kind.fleets)]
        failing += sum(not surviving.is_carried_out(world) for world in worlds)
        use = statistics.mean(map(surviving.use_percent, worlds))
        limit = statistics.mean(map(surviving.use_percent, limits))
        name = f"{kind.nodes} nodes, {'large' if kind.large_share else 'small'} guests, {kind.strategy}"
        figures.append(
            Figure(
                name=f"SURVIVE=node, {name}: use below the exact limit",
                value=limit - use,
                unit="points",
                at_most=3,
                detail=f"{use:.1f} % against {limit:.1f} %, {kind.fleets} fleets",
            )
        )
    fleets = sum(kind.fleets for kind in surviving.KINDS)
    name = f"SURVIVE=node: fleets that are admitted but not survivable, of {fleets}"
    return [*figures, Figure(name=name, value=failing, unit="", below=1)]


def creates(server: MariaDBServer, pace: Pace) -> list[Figure]:
    figures: list[Figure] = []
    releases = compared_releases()
    if len(releases) == 1:
        return []
    with placing_sites(releases, NODES, settings=SETTINGS) as sites:
        variants = {
            name: replace(on_site(site), bodies=lambda *_: SMALL, reset=lambda: None) for name, site in sites.items()
        }
        # The second fill adds two fifths of the instances, so a quarter of those is a tenth of all.
        for fill, rules, state in ((0.5, 0, "half full"), (0.85, 0.25, "85 % full, with rules")):
            for site in sites.values():
                ledger_steps.run(site, ledger_steps.fill_up, fill, rules)
            for name, variant in variants.items():
                _warm_up(variant, f"{name}, {state}")
            measured = in_turns(server, variants, CLIENTS, (min(ROUNDS_MAX, pace[0]), pace[1]))
            title = f"processor time of a create with SURVIVE=node, {NODES:,} nodes, {state}"
            figure = against_peer(title, measured[FLEET].processor_time, measured[PEER].processor_time)
            figure.detail = "; ".join(
                f"{name}: {own.processor_time.value:.1f} ms, {own.rate.value:.0f}/s" for name, own in measured.items()
            )
            figures.append(figure)
    return figures


def _warm_up(variant: Variant, title: str) -> None:
    """A worker reads all new guests at its first create."""
    refusals: Counter[str] = Counter()

    def has_created() -> bool:
        load = variant.drive(CLIENTS, seconds=2)
        refusals.update(load.other)
        return bool(load.times)

    try:
        wait_until(has_created, seconds=60, what=f"creates succeed ({title})")
    except TimeoutError as error:
        error.add_note(f"refusals: {dict(refusals)}" if refusals else "no answer came within two seconds")
        raise
