"""Capacity properties: unknown capacity is unusable, more capacity drops no node, GPUs that fit can be allocated."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from fleet.model.capacity.capacity import charged, node_limits
from fleet.model.hardware.gpu_inventory import choose
from fleet.model.nodes.figures import measured_of
from fleet.model.request import PlacementRequest
from fleet.placement.cluster_view import ClusterView
from fleet.placement.columns import limit
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.pipeline import decide
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import Filter, all_stages
from tests.property.fleets import CREATE, GPU_ASKS, LAWS, METRICS, PLAIN, SEEDS, documents, requests
from tests.support.ledger.example_settings import EXAMPLE_CONFIG

METRICS_NEEDED = (
    "is_hypervisor",
    "cpu_max_per_instance",
    "cpu_total_instance_vcpus",
    "memory_total_instance_actual",
    "memory_available",
    "disk_free_gb",
)
COUNTERS_NEEDED = ("limit_cpus", "limit_memory_mb", "limit_disk_gb", "used_cpus", "used_memory_mb", "used_disk_gb")


def keeping(request: PlacementRequest, frame: FleetColumns) -> dict[str, set[str]]:
    """The nodes that each filter keeps, taken by itself."""
    query, found = PlacementQuery.of(request, frame), {}
    for named in all_stages():
        drops = named.stage.drops(query, frame) if isinstance(named.stage, Filter) else None
        if drops is not None:
            found[named.name] = {
                name for at, name in enumerate(frame.nodes.names) if not any(mask[at] for _, mask in drops)
            }
    return found


def only_less(request: PlacementRequest, less: dict[str, Any], more: dict[str, Any]) -> None:
    """No stage keeps a node of `less` that it drops in `more`."""
    kept, kept_of_more = (keeping(request, ClusterView.from_json(each).frame) for each in (less, more))
    assert {name: nodes - kept_of_more[name] for name, nodes in kept.items() if nodes - kept_of_more[name]} == {}


@LAWS
@given(document=documents(), request=requests(), figure=st.sampled_from([*METRICS_NEEDED, *COUNTERS_NEEDED, "age"]))
def test_missing_figure_never_adds_capacity(document: dict[str, Any], request: PlacementRequest, figure: str) -> None:
    known = {**document, "nodes": [dict(node) for node in document["nodes"]]}
    for node in document["nodes"]:
        node["metrics"] = {name: value for name, value in node["metrics"].items() if name != figure}
        if node.get("capacity") is not None:
            node["capacity"] = {name: value for name, value in node["capacity"].items() if name != figure}
        if figure == "age":
            del node["sample_age_seconds"]

    only_less(request, document, known)


@LAWS
@given(document=documents())
def test_fleet_wide_charges_match_per_node_charges(document: dict[str, Any]) -> None:
    frame = ClusterView.from_json(document).frame
    columns = {"cpu_total_instance_vcpus": frame.charged_cpus, "memory_total_instance_actual": frame.charged_memory}
    for (name, column), used in zip(columns.items(), frame.used[:2], strict=True):
        assert column.tolist() == list(map(charged, frame.sample.column(name).tolist(), used.tolist()))


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_node_without_figures_is_never_chosen(document: dict[str, Any], request: PlacementRequest, seed: int) -> None:
    for node in document["nodes"]:
        node["metrics"] = {}
        if node.get("capacity") is not None:
            node["capacity"] = {}

    assert decide(request, ClusterView.from_json(document), seed).ranked == ()


def roomier(node: dict[str, Any], more: int) -> dict[str, Any]:
    """The same node with more of every known resource and all GPUs free."""
    grow = {"memory_available", "disk_free_gb", "cpu_max_per_instance"}
    metrics = {name: value + more if name in grow else value for name, value in node["metrics"].items()}
    found = {**node, "metrics": metrics, "gpu_count_used": 0, "mig_profiles_used": {}}
    for units in ("gpus", "mig_instances"):
        found[units] = [{**one, "bound_to": ""} for one in node.get(units, [])]
    if node["capacity"] is not None:
        found["capacity"] = {
            name: value + more if name.startswith("limit_") and value is not None else value
            for name, value in node["capacity"].items()
        }
    return found


@LAWS
@given(document=documents(), request=requests(), more=st.integers(0, 5000))
def test_more_room_and_more_free_gpus_drop_no_node_that_fitted(
    document: dict[str, Any], request: PlacementRequest, more: int
) -> None:
    # Limits derived from a sample are implicit: raising one of its figures may lower another.
    document["nodes"] = [node for node in document["nodes"] if "capacity" in node]
    document["config"].pop("ADMIT_UNSIZED_NODES", None)

    only_less(request, document, {**document, "nodes": [roomier(node, more) for node in document["nodes"]]})


@LAWS
@given(document=documents(), request=requests(), asked=st.sampled_from(GPU_ASKS))
def test_gpus_fit_iff_they_can_be_allocated(
    document: dict[str, Any], request: PlacementRequest, asked: dict[str, Any]
) -> None:
    create = request.model_copy(update={**PLAIN, **CREATE, **asked})
    frame = ClusterView.from_json(document).frame
    query = PlacementQuery.of(create, frame)

    kept = keeping(create, frame).get("gpu", set(frame.nodes.names))

    assert kept == {
        name
        for at, name in enumerate(frame.nodes.names)
        if not query.gpus.count or choose(frame.gpus.inventory(at), query.gpus) is not None
    }


def test_removed_figures_exist_in_generated_fleets() -> None:
    assert set(METRICS_NEEDED) <= set(METRICS)


FOREIGN = {
    name: st.one_of(st.none(), st.integers(0, 3))
    for name in ("cpu_foreign_vcpus", "memory_foreign_mb", "disk_foreign_gb", "cpu_max")
}


@LAWS
@given(metrics=st.fixed_dictionaries({**METRICS, **FOREIGN}))
def test_publish_and_view_compute_same_limits(metrics: dict[str, Any]) -> None:
    present = {name: value for name, value in metrics.items() if value is not None}
    config = EXAMPLE_CONFIG

    frame = ClusterView.from_json({"nodes": [{"name": "n1", "metrics": present}]}).frame
    published = node_limits(measured_of(present, config), config.ratios, None).limits

    assert frame.limits[:, 0].tolist() == [limit(value) for value in published.as_dict().values()]
