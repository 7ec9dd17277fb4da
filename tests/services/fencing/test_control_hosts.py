"""Fencing a node whose host also runs the control plane."""

import json
from contextlib import closing
from dataclasses import replace

import pytest
import yaml

from fleet.ledger.records.control_plane import leases
from fleet.model.config.config_value import ConfigError
from fleet.model.fencing.fence_devices import parse_devices
from fleet.services.fencing.control_hosts import must_stand_back
from fleet.services.fencing.recovery_forecast import Forecaster
from tests.servers import HOST, wait_until
from tests.support.databases.sentinels import HOSTS, three_redis_hosts
from tests.support.rigs.api_load import Api
from tests.support.rigs.fencing_site import FencingRig

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site


def change_settings(site, **settings):
    site.context = replace(site.context, settings=replace(site.context.settings, **settings))


def forecast(site):
    return Forecaster(site.context, site.devices).find().get("n1")


@pytest.mark.parametrize("runs", [["mariadb"], {"galera": "a"}, {"redis": True}, {"redis": "redis://a"}])
def test_invalid_servers_are_refused(runs):
    with pytest.raises(ConfigError, match="`runs`"):
        parse_devices({"nodes": {"n1": {"agent": "fence_dummy", "runs": runs}}}, "")


@pytest.mark.parametrize(
    ("runs", "why"),
    [
        ({"mariadb": HOST}, "no server on another host"),
        ({"mariadb": HOSTS[0]}, "DATABASE_URL does not name"),
        ({"redis": HOST}, "no sentinels"),
        ({"redis": HOSTS[0]}, "neither REDIS_URL nor a sentinel"),
        ({"control": HOST}, "no other host of API_URL"),
    ],
)
def test_host_with_a_needed_server_keeps_its_power(site, runs, why):
    site.devices["n1"] = replace(site.devices["n1"], runs=runs)

    site.turn()

    assert (site.refusals(), site.agent.calls) == (["needed_server"], ["status n1"])
    assert why in forecast(site).detail


def test_setting_leaves_control_hosts_to_the_operator(site):
    site.devices["n1"] = replace(site.devices["n1"], runs={"control": HOST})
    site.configure(FENCE_CONTROL_HOSTS="false")

    site.turn()

    assert (site.refusals(), site.agent.calls) == (["manual"], [])
    assert "FENCE_CONTROL_HOSTS is off" in forecast(site).detail
    assert "n2" not in Forecaster(site.context, site.devices).find()


def test_only_reconciler_leads_on_and_spares_its_host(site):
    change_settings(site, node_name="n1")

    site.turn()

    assert (site.refusals(), site.agent.calls, forecast(site).reason) == (["own_host"], [], "own_host")
    assert not must_stand_back(site.db, "n1")


@pytest.mark.system
def test_leader_on_a_missing_node_resigns_and_its_successor_fences_it(site):
    site.configure(
        NODE_METRICS_MAX_AGE_SECONDS="300", FENCE_AFTER_SECONDS="1", AUTO_RETURN="false", RECOVERY_PACE="normal"
    )
    leases.drop(site.db, site.lease)
    document = yaml.safe_load(site.agent.file.read_text())
    document["nodes"]["n1"]["runs"] = {"control": HOSTS[0], "redis": HOSTS[0]}
    site.agent.file.write_text(json.dumps(document))
    with three_redis_hosts() as redis_hosts, closing(Api(site)) as api:
        settings = {
            "FLEET_FENCE_FILE": str(site.agent.file),
            "FLEET_API_URL": f"http://{HOST}:{api.port}",
            "FLEET_REDIS_URL": redis_hosts.url,
        }
        site.start("reconciler", more=settings | {"FLEET_NODE_NAME": "n1"})
        wait_until(lambda: "own_host" in site.refusals(), seconds=60, what="the first reconciler leads")
        assert site.agent.calls == []

        site.start("reconciler", more=settings | {"FLEET_NODE_NAME": "n2"})
        wait_until(lambda: site.fencing_states() == ["done"], seconds=90, what="the second one fences n1")

    assert site.count("leases WHERE name = 'reconciler' AND SUBSTR(holder, 1, 3) = 'n2:'") == 1
    site.silence("n2")
    assert [must_stand_back(site.db, node) for node in ("n1", "n2")] == [False, False]
