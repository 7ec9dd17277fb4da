"""The options of `fleet simulate` and `fleet replay`. Help and tab completion import this module: keep it light."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

from typer import Option

from fleet.cli.completion.candidates import strategies as installed
from fleet.cli.parsing.durations import duration_option
from fleet.trial.options import DatabaseUrl, RedisUrl

MIX = "2x4096x40=4,4x8192x80=3,8x16384x160=2,16x65536x320=1,32x131072x640=1"


@dataclass(frozen=True, kw_only=True)
class WorkloadOptions:
    fill: Annotated[int | None, Option(min=1, max=1000, help="Request this % of --fill-of, without departures")] = None
    shares: Annotated[Literal["none", "card"], Option(help="Count a GPU fraction as no GPU or a whole card")] = "none"
    limit: Annotated[int | None, Option(min=1, help="Use only this many requests")] = None
    cpu_ratio: Annotated[str, Option(help="CPU_OVERCOMMIT_RATIO")] = ""
    ram_ratio: Annotated[str, Option(help="RAM_OVERCOMMIT_RATIO")] = ""
    disk_ratio: Annotated[str, Option(help="DISK_OVERCOMMIT_RATIO")] = ""
    as_json: Annotated[bool, Option("--json", help="Print the report as JSON")] = False

    def ratio_settings(self) -> dict[str, str]:
        ratios = {"CPU": self.cpu_ratio, "RAM": self.ram_ratio, "DISK": self.disk_ratio}
        return {f"{name}_OVERCOMMIT_RATIO": value for name, value in ratios.items() if value}


@dataclass(frozen=True, kw_only=True)
class SimulateOptions(WorkloadOptions):
    history: Annotated[
        int | None, duration_option("Back-test the cluster's own requests of this period, such as 30d; admin only")
    ] = None
    without_node: Annotated[list[str] | None, Option(metavar="NODE", help="With --history: leave this node out")] = None
    add_nodes: Annotated[
        list[str] | None, Option(metavar="COUNT:SHAPE", help="With --history: add nodes, such as 2:64x256Gx4T")
    ] = None
    strategies: Annotated[
        str | None,
        Option(
            help="A,B,… or all; the first is the baseline. Default: all, or with --history the cluster's",
            autocompletion=installed,
        ),
    ] = None
    seeds: Annotated[int, Option(min=1, max=1000, help="Number of seeds for each strategy")] = 10
    seed: Annotated[int, Option(min=0, max=2**31, help="The first seed")] = 0
    nodes: Annotated[str | None, Option(metavar="N|FILE", help="Number of nodes, or a YAML, JSON or CSV file")] = None
    node_shape: Annotated[str, Option(metavar="CPUSxMEMORYxDISK[+GPUS:KIND]", help="Node size")] = "64x262144x4000"
    trace: Annotated[tuple[Path, Path] | None, Option(metavar="NODES TASKS", help="CSV files of a trace")] = None
    mix: Annotated[str, Option(metavar="SHAPE=WEIGHT,…|FILE", help="Request sizes, or a YAML or JSON file")] = MIX
    rate: Annotated[float | None, Option(min=0.0001, max=100_000, help="Requests per second")] = None
    duration: Annotated[int, Option(min=1, help="Simulated seconds")] = 3600
    lifetime: Annotated[int, Option(min=1, help="Mean lifetime in seconds")] = 600
    lifetimes: Annotated[Literal["exponential", "lognormal", "forever"], Option(help="Distribution")] = "exponential"
    sleepy: Annotated[int, Option(min=0, max=100, help="% of the requests that are sleepy")] = 0
    sleepy_nodes: Annotated[int, Option(min=0, max=100, help="% of --nodes N in the sleepy pool")] = 0
    fill_of: Annotated[Literal["cpus", "gpus"], Option(help="The resource that --fill counts")] = "cpus"
    speed: Annotated[int, Option(min=1, help="Trace seconds per simulated second")] = 1000
    wait: Annotated[int, Option(min=0, help="wait_for_capacity_seconds of every request")] = 0
    staleness: Annotated[float, Option(min=0, max=3600, help="Seconds between two reads of the counters")] = 0.01
    sample_period: Annotated[int, Option(min=1, max=900, help="Seconds between two samples of a node")] = 60
    concurrency: Annotated[int, Option(min=1, max=10_000, help="Requests placed at a time")] = 16
    workers: Annotated[int, Option(min=1, max=256, help="API processes, each with its own cluster view")] = 2
    settings: Annotated[
        list[str] | None, Option("--set", metavar="KEY=VALUE", help="A cluster setting or a NODE_*_RESERVATION*")
    ] = None
    plot: Annotated[Path | None, Option(help="A .png file for the comparison, or a folder for all plots")] = None


@dataclass(frozen=True, kw_only=True)
class ReplayOptions(WorkloadOptions):
    url: Annotated[str, Option(help="Use this running service instead of an embedded one")] = ""
    key_file: Annotated[
        Path | None, Option("--key-file", "--admin-key-file", help="Admin key for --url; default: FLEET_KEY(_FILE)")
    ] = None
    database_url: DatabaseUrl = ""
    redis_url: RedisUrl = ""
    speed: Annotated[int | None, Option(min=1, help="Trace seconds per second; default: as fast as possible")] = None
    fill_of: Annotated[Literal["gpus", "cpus"] | None, Option(help="Default: gpus if tasks request any")] = None
    gpus: Annotated[bool, Option("--gpus/--no-gpus", help="Use the GPU columns of the trace")] = True
    seed: Annotated[int, Option(help="Seed for the arrivals of --fill")] = 0
    clients: Annotated[int, Option(min=1, max=256, help="Concurrent clients")] = 16
    window: Annotated[int, Option(min=1, help="Trace seconds within which requests may overtake each other")] = 3600
    strategy: Annotated[str, Option(help="PLACEMENT_STRATEGY", autocompletion=installed)] = ""
    state: Annotated[Path | None, Option(help="Folder of the embedded service; default: a temporary one")] = None
    out: Annotated[Path, Option(help="Folder for report.json, utilisation.csv, utilisation.png")] = Path("var/replay")
