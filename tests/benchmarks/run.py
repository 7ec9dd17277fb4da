"""`./dev bench`: all results and their baselines, measured in one run on this machine.

    ./dev bench [--quick] [--only NAME]… [--out FOLDER] [--profile]

The database is a private MariaDB that flushes every commit; the API has two workers; clients are separate processes on
the same cores. `--profile` also runs the API under cProfile and prints where its time goes.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import pstats
import sys
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import psutil
from rich.console import Console

from tests.benchmarks import (
    address_creates,
    attach,
    ceph_guests,
    create_comparison,
    creates,
    decisions,
    disk_moves,
    drains,
    forecasts,
    galera_creates,
    group_creates,
    growth,
    guests,
    hardware,
    idle_ceph,
    idle_fleet,
    idle_node,
    imports,
    increments,
    keep_room,
    migrations,
    quota_creates,
    rebalances,
    reconcile_passes,
    reliefs,
    screen,
    screen_flood,
    snapshots,
    starts,
    storage_creates,
    survival,
    tag_lists,
    unwatched_guests,
    views,
    whole_creates,
)
from tests.benchmarks.figures import Figure, show
from tests.benchmarks.others import Others
from tests.benchmarks.peer import compared_releases
from tests.benchmarks.stage import stage
from tests.servers import MariaDBServer
from tests.support.scale.production_site import MARIADB_OPTIONS

NAMES = (
    "decide",
    "decide-resources",
    "decide-hardware",
    "keep-room",
    "rebalance",
    "rebalance-quality",
    "relief",
    "survive",
    "survive-creates",
    "recovery-forecast",
    "starts",
    "guests",
    "unwatched-guests",
    "attach",
    "screen",
    "snapshots",
    "increments",
    "import",
    "disk-move",
    "migration",
    "ceph-guests",
    "idle-node",
    "idle-fleet",
    "rbd-idle",
    "whole-create",
    "views",
    "metrics",
    "growth",
    "creates",
    "larger-fleet",
    "peer",
    "shared-storage",
    "tools-and-pools",
    "quota",
    "addresses",
    "rbd-creates",
    "galera",
    "races",
    "creates-1000",
    "rules",
    "gpus",
    "resources",
    "data-disk",
    "groups",
    "hardware",
    "tag-lists",
    "drain",
    "reconcile",
    "creates-5000",
    "creates-10000",
)
ONE_CLIENT_NODES = {"creates-1000": 1000, "creates-5000": 5000, "creates-10000": 10_000}
PROFILE_SECONDS = 6.0
PROFILE_LINES = 35
CREATE_COMPARISONS = {
    "creates": create_comparison.beside_floors,
    "larger-fleet": create_comparison.beside_larger_fleet,
    "rules": create_comparison.with_rules,
    "gpus": create_comparison.with_gpus,
    "resources": create_comparison.with_custom_resource,
    "data-disk": create_comparison.with_data_disk,
    "groups": group_creates.beside_single_creates,
    "hardware": hardware.plain_creates,
    "peer": create_comparison.beside_peer,
    "shared-storage": storage_creates.beside_local_disks,
    "tools-and-pools": storage_creates.other_requests,
    "quota": quota_creates.under_quota,
    "addresses": address_creates.in_crowded_range,
    "rbd-creates": storage_creates.on_rbd,
    "galera": galera_creates.beside_single_server,
    "survive-creates": survival.creates,
}


class Bench:
    """One run of the selected benchmarks, in order of database size."""

    def __init__(self, arguments: argparse.Namespace, console: Console) -> None:
        self._only: list[str] = arguments.only or list(NAMES)
        self._pace: creates.Pace = (1, 2.0) if arguments.quick else (5, 4.0)
        self._profile: Path | None = arguments.out if arguments.profile else None
        self._data_mb: int = arguments.data_mb or (increments.QUICK_DATA_MB if arguments.quick else increments.DATA_MB)
        self._console = console
        self.figures: list[Figure] = []

    def run(self) -> None:
        self._without_servers()
        if "starts" in self._only:
            self._measure(lambda: starts.measure(compared_releases(), self._pace[0]))
        if "guests" in self._only:
            self._guests()
        if "unwatched-guests" in self._only:
            self._measure(lambda: unwatched_guests.measure(compared_releases(), self._pace[0]))
        if "attach" in self._only:
            self._measure(lambda: attach.echo_times(self._pace[0]))
        if "screen" in self._only:
            self._measure(lambda: screen.echo_times(self._pace[0]))
            self._measure(lambda: screen.rates(self._pace[0]))
            self._measure(screen_flood.measure)
        if "snapshots" in self._only:
            self._snapshots()
        if "increments" in self._only:
            self._measure(lambda: increments.measure(compared_releases(), self._data_mb, self._pace[0]))
        if "import" in self._only:
            self._measure(partial(imports.import_of_ova, self._pace[0]))
        if "disk-move" in self._only:
            self._measure(partial(disk_moves.disk_move, self._pace[0]))
        if "migration" in self._only:
            self._migration()
        if "ceph-guests" in self._only:
            self._measure(partial(ceph_guests.create_and_migration, self._pace[0]))
        self._idle()
        if "whole-create" in self._only:
            self._whole_creates()
        if "views" in self._only:
            self._measure(lambda: views.measure(compared_releases(), self._pace[0]))
        if "metrics" in self._only:
            self._measure(lambda: views.metrics(compared_releases(), self._pace[0]))
        if "growth" in self._only:
            self._measure(growth.measure)
            self._measure(lambda: growth.of_idle_fleet(compared_releases()))
        self._on_shared_server()

    def _on_shared_server(self) -> None:
        with MariaDBServer(options=MARIADB_OPTIONS) as server:
            for name, compare in CREATE_COMPARISONS.items():
                if name in self._only:
                    self._measure(partial(compare, server, self._pace))
            if "recovery-forecast" in self._only:
                self._measure(lambda: forecasts.measure(server))
            if "races" in self._only:
                self._measure(lambda: creates.races(server))
            if "tag-lists" in self._only:
                self._measure(lambda: tag_lists.beside_owner(server, self._pace[0]))
            if "drain" in self._only:
                self._measure(lambda: drains.drains(server, (10,) if self._pace[0] == 1 else (2, 5, 10)))
            if "reconcile" in self._only:
                self._measure(lambda: reconcile_passes.reconcile_pass(compared_releases(), self._pace[0]))
            for name, nodes in ONE_CLIENT_NODES.items():
                if name in self._only:
                    self._measure(partial(creates.one_client, compared_releases(), nodes, self._pace))
                    self._profile_creates(server, nodes)

    def _without_servers(self) -> None:
        if "decide" in self._only:
            self._measure(lambda: decisions.decide_alone(compared_releases(), self._pace[0]))
            self._measure(lambda: decisions.gpu_stage(compared_releases(), self._pace[0]))
        if "decide-resources" in self._only:
            self._measure(lambda: decisions.with_custom_resources(self._pace[0]))
        if "decide-hardware" in self._only:
            self._measure(lambda: hardware.dedicated_decisions(self._pace[0]))
        if "keep-room" in self._only:
            self._measure(keep_room.beside_best_fit)
        if "rebalance" in self._only:
            self._measure(lambda: rebalances.planner(compared_releases(), self._pace[0]))
        if "rebalance-quality" in self._only:
            self._measure(rebalances.against_descent)
            self._measure(rebalances.mixed_spreads)
        if "relief" in self._only:
            self._measure(reliefs.quiet_week)
            self._measure(reliefs.week_with_bursts)
        if "survive" in self._only:
            self._measure(survival.filled_fleets)

    def _idle(self) -> None:
        """The calls of the idle node are counted while the idle fleet is measured."""
        is_quick = self._pace[0] == 1
        with ExitStack() as stack:
            counted = None
            if "idle-node" in self._only:
                counted = stack.enter_context(
                    idle_node.counting(compared_releases(), idle_node.QUICK if is_quick else idle_node.WHOLE)
                )
            if "idle-fleet" in self._only:
                self._measure(
                    lambda: idle_fleet.measure(compared_releases(), idle_fleet.QUICK if is_quick else idle_fleet.WHOLE)
                )
            if counted:
                self._measure(counted)
        if "rbd-idle" in self._only:
            self._measure(lambda: idle_ceph.measure(idle_ceph.QUICK if is_quick else idle_ceph.WHOLE))

    def _whole_creates(self) -> None:
        if self._profile is None:
            self._measure(lambda: whole_creates.measure(compared_releases(), self._pace[0]))
        else:
            output = self._profile / "api-whole-create.pstats"
            whole_creates.profile(output)
            _print_profile(output)

    def _guests(self) -> None:
        with guests.guest_node() as node:
            if node is not None:
                self._measure(lambda: guests.idle_daemons(node))
                self._measure(lambda: guests.one_by_one(node, self._pace[0]))
                self._measure(lambda: guests.many_at_once(node, self._pace[0]))

    def _snapshots(self) -> None:
        rounds = self._pace[0]
        with guests.guest_node() as node:
            if node is not None:
                for size_mb in snapshots.QUICK_SIZES_MB if rounds == 1 else snapshots.SIZES_MB:
                    self._measure(partial(snapshots.snapshot_and_restore, node, size_mb, rounds))

    def _migration(self) -> None:
        rounds = self._pace[0]
        data_mb = migrations.QUICK_DATA_MB if rounds == 1 else migrations.DATA_MB
        with guests.guest_node() as node:
            if node is not None:
                self._measure(partial(migrations.three_local_disks, node, data_mb, rounds))

    def _measure(self, measurement: Callable[[], list[Figure]]) -> None:
        others = Others()
        found = measurement()
        for figure in found:
            figure.others_percent = others.percent()
            self.figures.append(figure)
            verdict = {True: "met", False: "NOT MET", None: ""}[figure.met]
            noise = f"(others {figure.others_percent:.0f} %)"
            self._console.print(f"  {figure.name}: {figure.shown} {figure.unit} {figure.bar} {verdict} {noise}")

    def _profile_creates(self, server: MariaDBServer, nodes: int) -> None:
        if self._profile is None:
            return
        with stage(server, self._profile) as built:
            built.grow(nodes)
            creates.profiled(built, PROFILE_SECONDS)
        _print_profile(self._profile / f"api-{nodes}-nodes.pstats")


def _print_profile(file: Path) -> None:
    for order in ("cumulative", "tottime"):
        pstats.Stats(str(file)).sort_stats(order).print_stats(PROFILE_LINES)


def machine() -> dict[str, Any]:
    """Describe the benchmark machine."""
    return {
        "at": datetime.now(tz=UTC).isoformat(timespec="seconds"),
        "processors": os.cpu_count(),
        "memory_gb": round(psutil.virtual_memory().total / 10**9, 1),
        "system": platform.platform(),
        "python": platform.python_version(),
        "load_before": os.getloadavg()[0],
    }


def arguments_of(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev bench", description="benchmarks, each beside its floors")
    parser.add_argument("--quick", action="store_true", help="one short round of everything")
    parser.add_argument("--only", action="append", choices=NAMES, help="may be given several times")
    parser.add_argument("--data-mb", type=int, help="MiB of data on the disk of `increments`")
    parser.add_argument("--out", type=Path, default=Path("var/bench"), help="folder for bench.json and profiles")
    parser.add_argument("--profile", action="store_true", help="also run the API under cProfile")
    return parser.parse_args(words)


def main(words: list[str]) -> int:
    """Measure, print and save the results. Return 1 if a target is missed."""
    arguments = arguments_of(words)
    arguments.out.mkdir(parents=True, exist_ok=True)
    console = Console(highlight=False, width=max(Console().width, 160))
    about = machine()
    console.print(
        f"{about['processors']} processors, {about['memory_gb']} GB, Python {about['python']}, {about['system']}"
    )
    bench = Bench(arguments, console)
    bench.run()
    show(bench.figures, console)
    document = {"machine": about, "figures": [figure.as_json() for figure in bench.figures]}
    (arguments.out / "bench.json").write_text(json.dumps(document, indent=1) + "\n")
    console.print(f"written: {arguments.out / 'bench.json'}")
    missed = [figure.name for figure in bench.figures if figure.met is False]
    if missed:
        console.print(f"{len(missed)} bars are not met: {'; '.join(missed)}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
