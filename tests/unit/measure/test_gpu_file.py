"""Declared GPU inventories are parsed strictly; each error names file and path."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from fleet.cli.commands.node import _local_registration
from fleet.measure import read_gpu_file
from fleet.measure.facts import GpuReading
from fleet.model.config.config_value import ConfigError
from fleet.model.hardware.gpu_report import PROFILE_UNITS_MAX, PROFILES_MAX, UNITS_MAX, ReportedUnit, Unit
from fleet.services.inventory.nodes import NodeFields

DECLARED = """\
gpu_kind: A100
gpu_count: 2
mig_profiles: {1g.10GB: 7}
gpus:
  - {uuid: GPU-1, model: NVIDIA A100-SXM4-80GB, pci_bus_id: "0000:3b:00.0", memory_mb: 81920, driver_version: "570.86",
     cuda_version: "12.8", compute_cap: "8.0", mig_capable: true, mig_mode: true, iommu_group: 42}
  - {uuid: GPU-2, mig_capable: false, model: null}
mig_instances:
  - {uuid: MIG-1, profile: 1G.10gb, kind: "", parent_gpu_uuid: GPU-1}
"""


def a_file(folder: Path, text: str, name: str = "gpus.yml") -> Path:
    file = folder / name
    file.write_text(text)
    return file


def test_declared_inventory_is_read_whole(tmp_path: Path) -> None:
    declared = read_gpu_file(a_file(tmp_path, DECLARED))

    assert declared.registration() == {"gpu_kind": "A100", "gpu_count": 2, "mig_profiles": {"1g.10gb": 7}}
    assert declared.reading == GpuReading(
        gpus=(
            ReportedUnit(
                uuid="GPU-1",
                model="NVIDIA A100-SXM4-80GB",
                memory_mb=81920,
                mig_capable=True,
                mig_mode=True,
                details={
                    "pci_bus_id": "0000:3b:00.0",
                    "driver_version": "570.86",
                    "cuda_version": "12.8",
                    "compute_cap": "8.0",
                    "iommu_group": "42",
                },
            ),
            ReportedUnit(uuid="GPU-2"),
        ),
        mig_instances=(ReportedUnit(uuid="MIG-1", unit=Unit.SLICE, profile="1g.10gb", parent_gpu_uuid="GPU-1"),),
    )


def test_json_and_yaml_are_equivalent(tmp_path: Path) -> None:
    form = {"gpus": [{"uuid": "GPU-1", "mig_capable": True}], "mig_instances": []}

    assert read_gpu_file(a_file(tmp_path, json.dumps(form), "gpus.json")) == read_gpu_file(
        a_file(tmp_path, json.dumps(form))
    )


@pytest.mark.parametrize("text", ["", "gpu_kind: T4", "gpu_count: 0\ngpus:\n"])
def test_omitted_units_are_left_to_driver(tmp_path: Path, text: str) -> None:
    assert read_gpu_file(a_file(tmp_path, text)).reading is None


def test_empty_list_declares_no_gpus(tmp_path: Path) -> None:
    assert read_gpu_file(a_file(tmp_path, "gpus: []")).reading == GpuReading()


BAD_ITEMS = """\
gpu_knid: A100
gpu_count: -1
mig_profiles: {9g.5gb: 1, 1g.5gb: 0, 1G.5gb: true}
gpus:
  - {model: A100}
  - {uuid: GPU-1, memory_mb: 1.5, compute_cap: 8.0, mig_mode: "yes", modell: x}
  - GPU-2
  - {uuid: "GPU 3"}
  - {uuid: GPU-5}
  - {uuid: GPU-5}
mig_instances:
  - {uuid: MIG-1}
  - {uuid: MIG-2, profile: huge}
"""


def test_all_errors_are_reported_with_file_and_path(tmp_path: Path) -> None:
    file = a_file(tmp_path, BAD_ITEMS)
    with pytest.raises(ConfigError) as caught:
        read_gpu_file(file)

    assert sorted(problem.key for problem in caught.value.problems) == sorted(
        [
            "gpu_knid",
            "gpu_count",
            "mig_profiles.1G.5gb",
            "gpus[0].uuid",
            "gpus[1].memory_mb",
            "gpus[1].mig_mode",
            "gpus[1].modell",
            "gpus[2]",
            "gpus[3].uuid",
            "gpus[5].uuid",
            "mig_instances[0].profile",
            "mig_instances[1].profile",
        ]
    )
    assert {problem.where for problem in caught.value.problems} == {str(file)}
    assert "did you mean gpu_kind?" in str(caught.value)


@pytest.mark.parametrize(
    "text", ["[", "- 1", "7", "gpus: {}", "gpus: [{uuid: a}]\ngpus: []", "gpus: [{uuid: a, uuid: b}]", "- " * 5000]
)
@pytest.mark.usefixtures("paused_collector")
def test_invalid_inventory_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError):
        read_gpu_file(a_file(tmp_path, text))


@pytest.mark.parametrize("text", ['{"gpus": [], "gpus": []}', "{", "NaN"])
def test_invalid_json_inventory_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError):
        read_gpu_file(a_file(tmp_path, text, "gpus.json"))


def test_oversized_or_missing_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="larger than"):
        read_gpu_file(a_file(tmp_path, "#" * (1024**2 + 1)))
    with pytest.raises(ConfigError, match="cannot be read"):
        read_gpu_file(tmp_path / "nothing")


def test_first_registration_uses_file_but_prefers_configured_kind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = a_file(tmp_path, DECLARED)
    config = a_file(tmp_path, f"NODE_NAME=n1\nGPU_INVENTORY_FILE={file}\n", "config")
    body = _local_registration(config)
    monkeypatch.setenv("FLEET_NODE_GPU_KIND", "a100")
    named = _local_registration(config)

    assert (body["gpu_kind"], body["gpu_count"], body["mig_profiles"]) == ("A100", 2, {"1g.10gb": 7})
    assert named["gpu_kind"] == "a100"
    assert "gpu_count" not in _local_registration(a_file(tmp_path, "NODE_NAME=n1\n", "plain"))


@pytest.mark.parametrize(
    "text",
    [
        "gpu_kind: Ångström",
        f"gpu_kind: {'a' * 64}",
        f"gpu_count: {UNITS_MAX + 1}",
        f"mig_profiles: {{1g.5gb: {PROFILE_UNITS_MAX + 1}}}",
        "mig_profiles: {" + ", ".join(f"1g.{at}gb: 1" for at in range(PROFILES_MAX + 1)) + "}",
    ],
)
def test_file_refuses_values_that_registration_refuses(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError):
        read_gpu_file(a_file(tmp_path, text))


def test_registration_accepts_largest_declaration(tmp_path: Path) -> None:
    profiles = ", ".join(f"1g.{at}gb: {PROFILE_UNITS_MAX}" for at in range(PROFILES_MAX))
    text = f"gpu_kind: {'a' * 63}\ngpu_count: {UNITS_MAX}\nmig_profiles: {{{profiles}}}"

    declared = read_gpu_file(a_file(tmp_path, text)).registration()

    assert NodeFields.model_validate(declared).given() == declared


@pytest.mark.parametrize(
    ("text", "field"),
    [
        ("mig_profiles: {9g.5gb: 1}", "mig_profiles"),
        ("mig_profiles: {1g.5gb: 0}", "mig_profiles"),
        ("mig_profiles: {1g.5gb: 1, 1G.5gb: 1}", "mig_profiles"),
        ("gpus: [{uuid: a, mig_mode: true}]", "gpus[0].mig_capable"),
        ("gpus: [{uuid: a}]\nmig_instances: [{uuid: a, profile: 1g.5gb}]", "mig_instances[0].uuid"),
        ("gpus: [{uuid: a}]\nmig_instances: [{uuid: m, profile: 1g.5gb, parent_gpu_uuid: a}]", "gpus[0].mig_mode"),
        (
            "gpus: [{uuid: a}]\nmig_instances: [{uuid: m, profile: 1g.5gb, parent_gpu_uuid: b}]",
            "mig_instances[0].parent_gpu_uuid",
        ),
    ],
)
def test_inconsistent_declaration_is_refused(tmp_path, text, field):
    with pytest.raises(ConfigError) as caught:
        read_gpu_file(a_file(tmp_path, text))

    assert [problem.key for problem in caught.value.problems] == [field]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_gpu_file_saved_on_windows_is_read(tmp_path, encoding):
    file = tmp_path / "saved.yml"
    file.write_text(
        DECLARED.replace("81920", "81920.0").replace("NVIDIA ", "NVIDIA\xa0"), encoding=encoding, newline="\r\n"
    )

    assert read_gpu_file(file) == read_gpu_file(a_file(tmp_path, DECLARED))
