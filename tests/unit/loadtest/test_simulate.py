"""Inputs of `fleet simulate`: shapes, mixes, nodes and traces. Errors name the invalid input."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from fleet.cli import app
from fleet.cli.outcome import Misused
from fleet.loadtest.openb import read_tasks
from fleet.loadtest.options import SimulateOptions
from fleet.loadtest.simulate import SimulationInputs, parse_shape, read_mix
from fleet.simulation.ledger import MemoryLedger
from fleet.simulation.scenario import SECOND_US, InstanceShape

NODES = "sn,cpu_milli,memory_mib,gpu,model\na,8000,32768,2,T4\nb,16000,65536,0,\n"
TASKS = (
    "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,creation_time,deletion_time\n"
    "late,1500,2048,1,1000,V100M16|V100M32|V100M32,5000,9000\n"
    "early,500,0,1,460,T4,1000,2000\n"
    "plain,4000,4096,0,0,,3000,\n"
)


@pytest.fixture
def trace(tmp_path: Path) -> tuple[Path, Path]:
    nodes, tasks = tmp_path / "nodes.csv", tmp_path / "tasks.csv"
    nodes.write_text(NODES)
    tasks.write_text(TASKS)
    return nodes, tasks


def asked(**other: object) -> SimulateOptions:
    return SimulateOptions(**({"node_shape": "16x65536x1000", "mix": "1x1024x10"} | other))  # type: ignore[arg-type]


def test_each_kind_of_task_is_kept_once_in_order(trace: tuple[Path, Path]) -> None:
    late, early, plain = (task.shape for task in read_tasks(trace[1]))

    assert (late.gpus, late.gpu_kinds) == (1, ("V100M16", "V100M32"))
    assert (early.gpus, early.gpu_kinds) == (0, ())
    assert (plain.gpus, plain.gpu_kinds) == (0, ())


def test_fractional_gpu_is_rounded_up_on_request(trace: tuple[Path, Path]) -> None:
    _, early, plain = (task.shape for task in read_tasks(trace[1], "card"))

    assert (early.gpus, early.gpu_kinds) == (1, ("T4",))
    assert plain.gpus == 0


def test_trace_keeps_its_order_times_and_lifetimes(trace: tuple[Path, Path]) -> None:
    inputs = SimulationInputs(asked(trace=trace, speed=100))

    found = inputs.scenario(0).arrivals

    assert [(arrival.at_us // SECOND_US, arrival.lifetime_us) for arrival in found] == [
        (0, 10 * SECOND_US),
        (20, None),
        (40, 40 * SECOND_US),
    ]
    assert [machine.gpus for machine in inputs.nodes] == [2, 0]
    assert found[2].shape == InstanceShape("1 GPU", 2, 2048, 10, 1, ("V100M16", "V100M32"))
    assert inputs.scenario(1).arrivals == found


def test_fixed_rate_keeps_only_trace_order(trace: tuple[Path, Path]) -> None:
    found = SimulationInputs(asked(trace=trace, rate=2.0)).scenario(0).arrivals

    assert [arrival.at_us for arrival in found] == [0, SECOND_US // 2, SECOND_US]


def test_filling_by_gpus_ends_at_share_of_cards(trace: tuple[Path, Path]) -> None:
    found = SimulationInputs(asked(trace=trace, fill=200, fill_of="gpus")).scenario(3).arrivals

    assert sum(arrival.shape.gpus for arrival in found) == 4
    assert all(arrival.lifetime_us is None for arrival in found)


@pytest.mark.parametrize("text", ["4x8192x40", "16x65536x200+2", "16x65536x200+2:A100|H100"])
def test_shape_round_trips(text: str) -> None:
    assert str(parse_shape(text, "--mix")) == text


def test_mix_can_be_read_from_file(tmp_path: Path) -> None:
    path = tmp_path / "mix.yaml"
    path.write_text(
        "shapes:\n- {name: db, cpus: 4, memory_mb: 8192, weight: 3}\n- {cpus: 1, memory_mb: 512, sleepy: true}\n"
    )

    (db, three), (other, one) = read_mix(str(path))

    assert (db.size_class, db.disk_gb, three) == ("db", 0, 3)
    assert (other.size_class, other.sleepy, one) == ("1x512x0", True, 1)


def test_described_nodes_include_gpus(tmp_path: Path) -> None:
    cards = "{uuid: GPU-1, model: NVIDIA A100}, {uuid: GPU-2, model: NVIDIA A100}"
    found = SimulationInputs(asked(nodes=str(described_with(tmp_path, f"{{gpus: [{cards}]}}")))).nodes
    counted = SimulationInputs(asked(nodes=str(described_with(tmp_path, "{gpu_kind: T4, gpu_count: 3}")))).nodes
    fewer = SimulationInputs(asked(nodes=str(described_with(tmp_path, f"{{gpu_count: 1, gpus: [{cards}]}}")))).nodes

    assert [(one.gpus, one.gpu_model) for one in (*found, *counted, *fewer)] == [
        (2, "NVIDIA A100"),
        (3, "T4"),
        (1, "NVIDIA A100"),
    ]


@pytest.mark.parametrize(
    ("inventory", "said"),
    [
        ("{mig_profiles: {1g.10gb: 7}}", "slices of GPUs"),
        ("{gpus: [{uuid: G1, model: A100}, {uuid: G2, model: T4}]}", r"several models \(A100, T4\)"),
    ],
)
def test_gpus_that_are_not_simulated_are_refused_by_node(tmp_path: Path, inventory: str, said: str) -> None:
    with pytest.raises(Misused, match=f"a has .*{said}"):
        SimulationInputs(asked(nodes=str(described_with(tmp_path, inventory))))


def described_with(folder: Path, inventory: str) -> Path:
    file = folder / "nodes.yaml"
    size = "cpu_threads: 4, memory_mb: 2048, disk_gb: 10"
    file.write_text(f"nodes: [{{name: a, {size}, gpu_inventory: {inventory}}}]")
    return file


def test_uniform_nodes_use_default_reservations() -> None:
    machines = SimulationInputs(asked(nodes="4", node_shape="8x1024x100+2:T4", sleepy_nodes=50)).nodes

    assert [machine.sleepy_pool for machine in machines] == [True, True, False, False]
    assert (machines[0].reserved_cpus, machines[0].gpus, machines[0].gpu_model) == (2, 2, "T4")


def test_small_machine_keeps_at_most_half_of_its_memory_for_host(tmp_path: Path) -> None:
    described = tmp_path / "nodes.yaml"
    described.write_text(
        "nodes: [{name: a, cpu_threads: 4, memory_mb: 2048, disk_gb: 10}, "
        "{name: b, cpu_threads: 4, memory_mb: 8192, disk_gb: 10, disk_reservation_gb: 0.5}]\n"
    )

    drawn = SimulationInputs(asked(nodes="1", node_shape="4x2048x10")).nodes
    small, large = SimulationInputs(asked(nodes=str(described))).nodes

    assert [one.reserved_memory_mb for one in (*drawn, small, large)] == [1024, 1024, 2048]
    assert (small.reserved_disk_gb, large.reserved_disk_gb) == (20, 1)


WRONG: Sequence[tuple[str, ...]] = (
    ("--strategies", "load-aware,bestfit"),
    ("--strategies", ","),
    ("--mix", "4x8192"),
    ("--mix", "0x8192x40"),
    ("--mix", "4x8192x40=0"),
    ("--mix", "nowhere.yaml"),
    ("--nodes", "0"),
    ("--nodes", "nowhere.csv"),
    ("--nodes", "nowhere.yaml"),
    ("--node-shape", "big"),
    ("--set", "CPU_OVERCOMMIT_RATIO"),
    ("--set", "CPU_OVERCOMMIT=3"),
    ("--cpu-ratio", "-1"),
    ("--fill-of", "memory"),
    ("--lifetimes", "short"),
    ("--fill", "50", "--fill-of", "gpus"),
    ("--trace", "nowhere.csv", "nowhere.csv"),
)


@pytest.mark.parametrize("words", WRONG, ids=" ".join)
def test_invalid_input_is_refused_by_name(words: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    assert app.run(["simulate", "--seeds", "1", *words]) == 2
    printed = capsys.readouterr().err
    assert words[-2].lstrip("-") in printed or words[1] in printed or "nowhere" in printed


def test_unknown_key_error_lists_valid_and_node_local_keys() -> None:
    with pytest.raises(Misused) as refused:
        SimulationInputs(asked(settings=["NOPE=1"]))

    known, _, node_local = str(refused.value).partition("; and of the node-local ones ")
    assert "NODE_METRICS_MAX_AGE_SECONDS" in known
    assert "_RESERVATION_" not in known
    assert node_local == "NODE_RAM_RESERVATION_GB, NODE_CPU_RESERVATION_THREADS, NODE_DISK_RESERVATION_GB"


def test_reservations_come_from_settings_or_node_file(trace: tuple[Path, Path]) -> None:
    held_back = ["NODE_RAM_RESERVATION_GB=8", "NODE_CPU_RESERVATION_THREADS=4", "NODE_DISK_RESERVATION_GB=50"]

    (machine,) = SimulationInputs(asked(nodes="1", settings=held_back)).nodes

    assert (machine.reserved_memory_mb, machine.reserved_cpus, machine.reserved_disk_gb) == (8192, 4, 50)
    for given in ({"nodes": str(trace[0])}, {"trace": trace}):
        with pytest.raises(Misused, match=r"NODE_RAM_RESERVATION_GB.*only for equal nodes"):
            SimulationInputs(asked(**given, settings=held_back))


def test_every_fault_of_mix_is_named(tmp_path: Path) -> None:
    path = tmp_path / "mix.json"
    path.write_text('[{"cpus": true, "memory_mb": 512, "weigth": 2}, 7]')

    with pytest.raises(Misused) as refused:
        read_mix(str(path))

    for culprit in ("shapes.0.weigth:", "shapes.0.cpus:", "shapes.1:"):
        assert culprit in str(refused.value)


@pytest.mark.system
def test_successful_run_outputs_table_and_plots(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("matplotlib", reason="matplotlib is not installed: no pictures")
    words = ("--seeds", "2", "--nodes", "3", "--duration", "20", "--strategies", "load-aware,best-fit")

    code = app.run(["simulate", *words, "--plot", str(tmp_path / "out")])

    assert code == 0
    printed = capsys.readouterr().out
    assert "nothing oversold" in printed
    assert "best-fit" in printed
    assert {path.name for path in (tmp_path / "out").iterdir()} == {"comparison.png", "over-time.png"}
    assert all(path.read_bytes().startswith(b"\x89PNG") for path in (tmp_path / "out").iterdir())


def test_run_that_oversold_ends_with_exit_1_and_says_where(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(MemoryLedger, "guard", lambda *_, **__: ())
    words = ("--seeds", "1", "--nodes", "1", "--node-shape", "4x4096x100", "--mix", "1x1024x10", "--rate", "50")

    code = app.run(["simulate", *words, "--duration", "2", "--staleness", "9", "--strategies", "load-aware"])

    assert code == 1
    assert "load-aware, seed 0" in capsys.readouterr().out


def test_names_in_mix_are_escaped_in_table_and_plot(tmp_path, capsys):
    mix = tmp_path / "mix.json"
    mix.write_text(r'[{"name": "[/b]\u001b[2K\n$\\x{$", "cpus": 1, "memory_mb": 512}]')
    flags = ("--seeds", "1", "--nodes", "1", "--duration", "5", "--strategies", "load-aware")

    assert app.run(["simulate", *flags, "--mix", str(mix), "--plot", str(tmp_path / "plot.png")]) == 0

    assert r"rejected, % of [/b]\u001b[2K\n$\x{$" in capsys.readouterr().out
    assert (tmp_path / "plot.png").exists()


def test_fill_needs_no_times(trace: tuple[Path, Path], capsys: pytest.CaptureFixture[str]) -> None:
    trace[1].write_text("name,cpu_milli,memory_mib,num_gpu,gpu_milli\na,4000,4096,1,1000\n")
    line = ["simulate", "--trace", *map(str, trace), "--seeds", "1", "--strategies", "binpack"]

    assert app.run([*line, "--fill", "100"]) == 0
    assert app.run(line) == 2
    assert "with --fill, a task list needs no times" in capsys.readouterr().err


def test_misspelled_strategy_gets_a_suggestion(capsys: pytest.CaptureFixture[str]) -> None:
    assert app.run(["simulate", "--strategies", "binpack,bestfit"]) == 2
    assert "did you mean best-fit?" in capsys.readouterr().err
