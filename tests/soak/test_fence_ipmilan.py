"""Debian's fence_ipmilan under the reconciler's systemd unit, against ipmi_sim on the loopback of a container host."""

import json
import shutil
from unittest.mock import ANY

import pytest
import yaml

from tests.deploy import images
from tests.deploy.container_hosts import boot
from tests.deploy.site import wait_until
from tests.support.hosts.bmc import BMC, FENCE, PASSWORD

pytestmark = pytest.mark.timeout(3000)

# An operator's own wrapper, which replaces that of the role.
PASSWORD_FROM_FILE = f"""
printf '#!/bin/sh\\nexec ipmitool "$@" -f /etc/sf/bmc-password\\n' | install /dev/stdin /usr/local/bin/ipmitool-fleet
echo {PASSWORD} | install -m 640 -g sf-fence /dev/stdin /etc/sf/bmc-password
"""
ADD_PACKAGES = f"""
cd /root/debs
{images.INDEX} >> /srv/packages/Packages
mv *.deb /srv/packages
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends openipmi
"""
SAMPLED_SINCE_FENCING = """
mariadb fleet -Ne 'SELECT sample_at > (SELECT MAX(finished_at) FROM fencings) FROM scheduler_node_capacity'
"""
# Further simulators stand in for the outlets of two power supplies.
PORTS = {"bmc": 6230, "outlet-a": 6231, "outlet-b": 6232}
OUTLETS = ("outlet-a", "outlet-b")
LEVEL = [FENCE | {"options": FENCE["options"] | {"ipport": PORTS[outlet]}} for outlet in OUTLETS]
ENTRY = FENCE | {"fallbacks": [LEVEL]}


def start_device(host, name):
    folder = f"/root/{name}"
    host.path(folder).mkdir(exist_ok=True)
    for file, content in BMC.items():
        text = content.replace("/root/bmc", folder).replace("6230", str(PORTS[name]))
        host.path(f"{folder}/{file}").write_text(text)
    host.run(f"chmod +x {folder}/chassis")
    host.run(f"systemd-run --unit={name} --collect ipmi_sim -n -c {folder}/lan.conf -f {folder}/commands -s {folder}")


def install(site):
    host = site.hosts["c1"]
    shutil.copytree(images.further_packages(12, "fence-agents ipmitool snmp openipmi"), host.path("/root/debs"))
    host.run("echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/fast")
    host.run(ADD_PACKAGES)
    for name in PORTS:
        start_device(host, name)
    site.write_inventory(
        sf_fleet_wheel=str(images.build_wheel(site.folder)),
        sf_api_workers=1,
        sf_fence=ENTRY,
        sf_cluster_config={"AUTO_EVACUATE": False, "FENCE_CONTROL_HOSTS": False, "RECOVERY_PACE": "normal"},
    )
    with (site.inventory / "hosts.yml").open("a") as hosts:
        yaml.safe_dump({"database_nodes": {"hosts": {"c1": {}}}}, hosts)  # which makes it a node
    done = site.play("site.yml", "--diff")
    assert done.returncode == 0, done.output[-6000:]
    assert PASSWORD not in done.output


@pytest.fixture(scope="module")
def host():
    with boot({"c1": 12}) as site:
        install(site)
        yield site.hosts["c1"]


def fleet(host, command):
    return json.loads(host.run(f". /etc/sf/admin.sh; fleet --json {command}", check=False))


def test_only_the_reconciler_can_read_the_file(host):
    runs = dict.fromkeys(("control", "mariadb", "redis"), ANY)
    assert json.loads(host.path("/etc/sf/fence.json").read_text()) == {"nodes": {"c1": ENTRY | {"runs": runs}}}
    assert host.run("stat -c '%U %G %a' /etc/sf/fence.json") == "root sf-fence 640"
    assert "sf-fence" not in host.run("id sf")
    units = ("sf-api", "sf-reconciler", "sf-resources")
    assert [unit for unit in units if "sf-fence" in host.unit(unit, "SupplementaryGroups")] == ["sf-reconciler"]


def test_agent_reads_and_cuts_the_power(host):
    check = fleet(host, "node fence c1 --check")
    assert (check["state"], check["power"]) == ("done", "on"), check

    fencing = fleet(host, "node fence c1")

    assert (fencing["state"], fencing["power"]) == ("done", "off"), fencing
    assert host.path("/root/bmc/power").read_text() == "0\n"
    assert "reads as off" in fleet(host, "node fence c1 --check")["reason"]  # the host itself lives on


def test_fallback_cuts_both_outlets_when_the_bmc_is_dead(host):
    assert [host.path(f"/root/{outlet}/power").read_text() for outlet in OUTLETS] == ["1\n", "1\n"]
    host.run("systemctl stop bmc")
    try:
        fencing = fleet(host, "node fence c1")
    finally:
        start_device(host, "bmc")

    assert (fencing["state"], fencing["power"]) == ("done", "off"), fencing
    assert [host.path(f"/root/{outlet}/power").read_text() for outlet in OUTLETS] == ["0\n", "0\n"]


def use_options(host, **instead_of_password):
    options = {name: value for name, value in FENCE["options"].items() if name != "password"}
    entry = FENCE | {"options": options | instead_of_password, "manual": True}
    host.path("/etc/sf/fence.json").write_text(json.dumps({"nodes": {"c1": entry}}))
    host.run("systemctl restart sf-reconciler")


def test_ipmitool_can_read_the_password_from_a_file(host):
    host.run(PASSWORD_FROM_FILE)
    host.path("/root/bmc/power").write_text("1\n")
    use_options(host, ipmitool_path="/usr/local/bin/ipmitool-fleet")

    fencing = fleet(host, "node fence c1")

    assert (fencing["state"], host.path("/root/bmc/power").read_text()) == ("done", "0\n"), fencing


def test_failure_shows_no_password(host):
    """The agent prints the whole line of an option that it does not know."""
    use_options(host, pasword=PASSWORD)

    fencing = fleet(host, "node fence c1")

    assert fencing["state"] == "failed"
    assert "does not know one of its options" in fencing["reason"]
    wait_until(lambda: fencing["reason"] in host.run("journalctl --no-pager"), "the journal has the failure")
    assert PASSWORD not in host.run("journalctl --no-pager --all; mariadb-dump --hex-blob fleet")


def test_reconciler_sees_its_services_and_refuses_a_manual_node(host):
    # A fencing by hand since the last sample would prove that the node is off, and `manual` would not count.
    wait_until(lambda: host.run(SAMPLED_SINCE_FENCING) == "1", "a sample follows the last fencing")
    host.run("systemctl stop sf-resources")
    for setting in ("NODE_METRICS_MAX_AGE_SECONDS 1", "FENCE_AFTER_SECONDS 1", "AUTO_EVACUATE true"):
        fleet(host, f"ctl set-config {setting}")

    wait_until(lambda: "FENCE_CONTROL_HOSTS is off" in host.run("journalctl --no-pager -u sf-reconciler"), "a refusal")

    assert "fencing.service_gap" not in host.run("journalctl --no-pager -u sf-reconciler")
    assert host.run("""mariadb fleet -Ne 'SELECT stopped_at IS NOT NULL FROM nodes'""") == "1"
