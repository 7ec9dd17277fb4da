"""The load of guests and the pressure of nodes, from the sample to the API."""

from dataclasses import replace
from decimal import Decimal
from unittest.mock import Mock

from fleet.cli.commands.top import _row
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import loads, samples
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.errors import WorkerSilent
from fleet.model.nodes.load import GuestLoad
from fleet.model.nodes.sample import SampleIn
from fleet.services.access.authentication import Caller
from fleet.services.monitoring import guest_load, node_metrics
from fleet.services.monitoring.metrics import Gauges
from tests.documents import a_node
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup

STRANGER = Caller(namespace="other", key="test")
IDLE = a_node(cpu_schedulable=2, cpu_total_instance_vcpus=0, cpu_load_1=0)["metrics"]


def publish(db, node, guests=None, age_seconds=0, **metrics):
    sample = SampleIn(node, IDLE | metrics, Decimal(age_seconds))
    config = ClusterConfig(pressure_seconds=30, cpu_overcommit_ratio=Decimal(1))
    samples.publish(db, [sample], config, guest_loads={node: guests})


def two_nodes(db, **settings):
    for namespace in ("system", "other"):
        namespaces.ensure(db, namespace)
    ctx = placement_setup.context(db, **settings)
    for node in ("n1", "n2"):
        fleet_setup.register(db, node)
        publish(db, node, age_seconds=60)
    return ctx


def create(client, name, **fields):
    response = client.post("/instances", json={"name": name, "cpus": 1, "memory_mb": 128, "disk_gb": 1, **fields})
    assert response.status_code == 201, response.text
    return response.json()


def test_pressed_node_is_filled_last_whatever_the_nodes_claim(db):
    ctx = two_nodes(db)
    publish(db, "n1", pressure_memory=0.5, under_memory_pressure=False)
    publish(db, "n2", under_cpu_pressure=True, cpu_load_1=50)

    with client_for(ctx) as client:
        assert [create(client, name)["node"] for name in "abc"] == ["n2", "n2", "n1"]
        assert client.get("/nodes/n1").json()["pressed_for"] == ["memory"]
    assert loads.of_nodes(db, 120)["n2"].causes == ()
    exposed = b"".join(node_metrics.exposition(db)).decode()
    assert 'node_under_pressure{cause="memory",node="n1"} 1.0' in exposed
    assert 'node_pressure_memory{node="n1"} 0.5' in exposed
    assert 'node_pressure_memory{node="n2"}' not in exposed


def test_the_slight_wait_of_an_idle_guest_is_not_listed_as_starving():
    idle = loads.LoadedGuest(uuid="a", name="idle", namespace="system", node="n1", cpus=1, load=GuestLoad(0.006, 0.003))
    starved = idle._replace(name="starved", load=GuestLoad(0.5, 0.5))

    assert guest_load.top([idle, starved], 10).most_starved == [starved]


def test_top_shows_fresh_figures_of_own_guests_from_their_own_node(db):
    ctx = two_nodes(db, SHOW_NODES_TO_TENANTS="false")
    with client_for(ctx) as client, client_for(ctx, lambda: STRANGER) as stranger:
        busy, starved = (create(client, name, placement={"node": "n1"})["uuid"] for name in ("busy", "starved"))
        db.unit(Sql("UPDATE instances SET state = 'running'").run)
        db.unit(Sql("UPDATE instances SET namespace = 'other' WHERE name = 'starved'").run)
        publish(db, "n1", {busy: [0.9, float("nan"), "much"], starved: [0.2, 0.7, 100]})
        publish(db, "n2", {starved: [9, 9]})

        top = client.get("/top").json()
        assert [(guest["name"], guest["cpu_wait"]) for guest in top["busiest"]] == [("busy", None), ("starved", 0.7)]
        assert [guest["name"] for guest in top["most_starved"]] == ["starved"]
        assert client.get("/top?node=n2").json()["total"] == 0
        assert client.get("/top?node=n3").status_code == 404
        assert [(guest["name"], guest["node"]) for guest in stranger.get("/top").json()["busiest"]] == [
            ("starved", None)
        ]
        assert stranger.get("/top?node=n1").status_code == 403
        assert [guest["name"] for guest in client.get(f"/top?uuid={starved}").json()["busiest"]] == ["starved"]
        assert stranger.get(f"/top?uuid={busy}").json()["total"] == 0

        publish(db, "n1", {busy: [0.9]}, age_seconds=500)
        assert client.get("/top").json()["total"] == 0


def test_metrics_have_the_fresh_figures_of_as_many_guests_as_the_setting_allows(db):
    def series(guests_max):
        lines = b"".join(Gauges(db, guests_max).exposition()).decode().splitlines()
        return dict(line.split() for line in lines if line.startswith(("guest_", "fleet_guest_")))

    with client_for(two_nodes(db)) as client:
        web, new = (create(client, name, placement={"node": "n1"})["uuid"] for name in ("web", "new"))
    db.unit(Sql("UPDATE instances SET state = 'running'").run)
    publish(db, "n1", {web: [0.5, 0.25, 100, 1, 2, 3, 4], new: [None, None, 50]})
    of_web = f'{{guest="web",namespace="system",node="n1",uuid="{web}"}}'
    of_new = f'{{guest="new",namespace="system",node="n1",uuid="{new}"}}'

    assert series(0) == {}
    assert series(2) == {
        f"guest_cpus{of_web}": "1.0",
        f"guest_cpu_use{of_web}": "0.5",
        f"guest_cpu_wait{of_web}": "0.25",
        f"guest_memory_mb{of_web}": "100.0",
        f"guest_disk_read_bytes_per_second{of_web}": "1.0",
        f"guest_disk_write_bytes_per_second{of_web}": "2.0",
        f"guest_network_in_bytes_per_second{of_web}": "3.0",
        f"guest_network_out_bytes_per_second{of_web}": "4.0",
        f"guest_cpus{of_new}": "1.0",
        f"guest_memory_mb{of_new}": "50.0",
        "fleet_guest_series_truncated": "0.0",
    }
    limited = series(1)
    assert len([name for name in limited if name.startswith("guest_cpus")]) == 1
    assert limited["fleet_guest_series_truncated"] == "1.0"

    publish(db, "n1", {web: [0.5]}, age_seconds=500)
    assert series(2) == {"fleet_guest_series_truncated": "0.0"}


def test_top_marks_a_guest_at_its_limit_that_uses_little_cpu(db):
    with client_for(two_nodes(db)) as client:
        busy, noisy = (create(client, name, placement={"node": "n1"})["uuid"] for name in ("busy", "noisy"))
        db.unit(Sql("UPDATE instances SET state = 'running'").run)
        publish(db, "n1", {busy: [0.9], noisy: [0.1, 0, 100, 2**20, 0, 0, 0, 1]})

        [row] = map(_row, client.get("/top?limit=1").json()["at_limit"])

    assert (row["name"], row["disk"], row["network"], row["limit"]) == ("noisy", "1.0/0.0*", "0.0/0.0", "disk-iops")


def test_table_marks_unknown_figures():
    row = _row(GuestLoad(cpu_use=0.5, disk_read_bytes_per_second=2**20)._asdict() | {"limits_reached": []})

    assert (row["cpu_use"], row["cpu_wait"], row["disk"]) == ("0.50", "?", "1.0/?")


def test_history_from_a_sound_and_a_broken_worker(db):
    answers = [{"minutes": [[60, 0.5]], "ten_minutes": []}, {"minutes": [[1e12]], "ten_minutes": []}]
    ctx = replace(two_nodes(db), ask=lambda *_: answers.pop(0))
    with client_for(ctx) as client, client_for(ctx, lambda: STRANGER) as stranger:
        path = f"/instances/{create(client, 'a')['uuid']}/load"

        assert stranger.get(path).status_code == 404
        (point,) = client.get(path).json()["minutes"]
        assert (point["at"][:16], point["cpu_use"], point["cpu_wait"]) == ("1970-01-01T00:01", 0.5, None)
        assert client.get(path).status_code == 503


def test_history_includes_the_node_that_the_guest_has_left_while_that_answers(db):
    recent = {"minutes": [[120, 0.2], [180, 0.3]], "ten_minutes": [[600, 0.3]]}
    earlier = {"minutes": [[60, 0.1], [120, 0.9]], "ten_minutes": [[0, 0.1]]}
    ask = Mock(side_effect=[recent, earlier, recent, WorkerSilent("no answer")])
    with client_for(replace(two_nodes(db), ask=ask)) as client:
        uuid = create(client, "a", placement={"node": "n2"})["uuid"]
        db.unit(
            lambda conn: events.record(conn, "instance", uuid, "instance migrated", {"previous_node": "n1"}, by=FLEET)
        )

        whole = client.get(f"/instances/{uuid}/load").json()
        without_former = client.get(f"/instances/{uuid}/load").json()

    assert [call.args[1]["node"] for call in ask.call_args_list] == ["n2", "n1"] * 2
    assert [point["cpu_use"] for point in whole["minutes"]] == [0.1, 0.2, 0.3]
    assert [point["cpu_use"] for point in whole["ten_minutes"]] == [0.1, 0.3]
    assert [point["cpu_use"] for point in without_former["minutes"]] == [0.2, 0.3]


def test_history_of_an_active_and_a_missing_node(db):
    answers = [{"minutes": [[60, 4, 0.5, "much"]], "ten_minutes": []}, WorkerSilent("no answer")]
    ctx = replace(two_nodes(db), ask=Mock(side_effect=answers))
    with client_for(ctx) as client:
        assert client.get("/nodes/n3/load-history").status_code == 404
        history = client.get("/nodes/n1/load-history").json()
        (point,) = history["minutes"]
        assert (point["cpu_capacity"], point["cpu_busy"], point["guests_cpu_use"]) == (4, 0.5, None)
        assert history["sample_age_seconds"] >= 60
        db.unit(Sql("UPDATE nodes SET state = 'missing'").run)
        assert "the node is missing" in client.get("/nodes/n1/load-history").json()["detail"]
