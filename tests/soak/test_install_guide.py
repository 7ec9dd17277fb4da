"""Run the commands of docs/tutorials/install.md on empty machines, then those of the pages that follow it.

The tests run in order. With -s, print how long each step took.
"""

import json
import re
import shutil
import time

import pytest

from tests.deploy.container_hosts import boot
from tests.deploy.images import run
from tests.deploy.roots import REPOSITORY
from tests.deploy.site import wait_until
from tests.provision import PROMETHEUS, required
from tests.soak.debian_image import debian_image
from tests.soak.runbooks import ALERTS, assert_replicates, blocks

# The site has no package index, and its hosts may be smaller than the guide requires.
LAB_VALUES = {"sf_fleet_find_links": "/srv/wheels", "sf_node_cpu_reservation_threads": 0}
PROMETHEUS_ADDRESS = "127.0.0.1:9090"  # in the site's own network
RELEASES = {"c1": 12, "h1": 13, "h2": 13, "c2": 12, "c3": 12}  # in the order of their addresses
API_ADDRESS = "192.0.2.10:13000"
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
GUIDE = (REPOSITORY / "docs/tutorials/install.md").read_text()
*INSTALLATION, FIRST_GUEST = re.findall(r"^```sh\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)

pytestmark = pytest.mark.timeout(3600)


def shell(site, script, enter=None):
    """Continue the workstation's shell session."""
    save = "declare -p PWD PATH ${!FLEET_@} > ~/shell"
    return run(*(enter or site.enter), "bash", "-ec", f'. ~/shell; cd "$PWD"\n{script}\n{save}')


def follow(site, step, enter=None):
    began = time.monotonic()
    output = shell(site, step.replace("INVENTORY", "~/fleet-site/hosts.yml"), enter)
    print(f"{output[-1500:]}\n{step.splitlines()[0]} ...: {time.monotonic() - began:.0f} s", flush=True)


@pytest.fixture(scope="module")
def site():
    """The fleet of the guide, before its first guest."""
    with boot(RELEASES, empty=True) as site:
        home = site.folder
        site.inventory = home / "fleet-site"
        (site.inventory / "group_vars").mkdir(parents=True)
        (site.inventory / "group_vars/all.json").write_text(json.dumps(LAB_VALUES))
        (home / ".ssh").mkdir()
        shutil.copy(home / "key.pub", home / ".ssh/id_ed25519.pub")
        (home / "shell").write_text(f"PWD='{REPOSITORY}'")
        # Only the first step downloads, so it runs outside the site's network.
        follow(site, INSTALLATION[0], ("env", f"HOME={home}"))
        for step in INSTALLATION[1:]:
            if "site.yml" in step:
                shell(site, "(" + step.replace("site.yml", "site.yml --check --diff") + ")")
                assert {host.run("ls -d /etc/sf /etc/mysql", check=False) for host in site.hosts.values()} == {""}
            if "node check" in step:
                # Container hosts have no /dev/kvm, and the guide says that it works without.
                report = shell(site, f"{step.rstrip()} || true")
                assert re.findall(r"^failed +(\w+)", report, re.MULTILINE) == ["kvm", "kvm"], report
            else:
                follow(site, step)
        yield site


def test_guide_leads_from_empty_machines_to_migrated_guest(site):
    (site.folder / "debian-12.img").symlink_to(debian_image(12))

    follow(site, FIRST_GUEST)

    node_address = site.addresses[json.loads(shell(site, "fleet --json instance show web"))["node"]]
    login = rf"ssh -J root@{node_address} root@$(fleet instance show web | grep -om1 '192\.168\.[0-9.]*') hostname"
    wait_until(lambda: shell(site, f"{login} || true") == "web", "the guest accepts the SSH key", 900)
    again = site.play("site.yml")
    assert again.returncode == 0, again.output[-6000:]
    assert [again.counts(name)["changed"] for name in ("c1", "h1", "h2")] == [0, 0, 0], again.output


def test_prometheus_scrapes_the_api(site):
    """Prometheus gets the shipped files unchanged. It ends with the site."""
    folder = site.folder / "prometheus"
    folder.mkdir()
    [set_up] = blocks("monitoring.md", "Add Prometheus and Grafana")
    [ask_api] = blocks(ALERTS, "The service")
    set_up = set_up.replace("-o prometheus", "-o root")  # this Prometheus has no user of its own
    shell(site, f"(cd {REPOSITORY}\n{set_up})".replace("/etc/prometheus", str(folder)))
    options = f"--config.file=prometheus.yml --web.listen-address={PROMETHEUS_ADDRESS} --storage.tsdb.path=data"
    shell(site, f"(cd {folder}; {required(PROMETHEUS).path} {options} &> log < /dev/null &)")

    def ask(path):
        answer = site.run("curl", "--silent", "--fail", f"http://{PROMETHEUS_ADDRESS}/api/v1/{path}", check=False)
        return json.loads(answer)["data"] if answer else {}

    def scraped():
        return [target for target in ask("targets").get("activeTargets", []) if target["health"] != "unknown"]

    wait_until(scraped, "Prometheus tries to scrape")
    assert [(target["labels"]["instance"], target["lastError"]) for target in scraped()] == [(API_ADDRESS, "")]
    wait_until(lambda: len(ask("query?query=node_sample_age_seconds")["result"]) == 2, "Prometheus has both nodes")
    assert [series["value"][1] for series in ask("query?query=fleet_ledger_up")["result"]] == ["1"]
    assert "FleetApiDown" in [rule["name"] for group in ask("rules")["groups"] for rule in group["rules"]]
    ready = shell(site, ask_api.replace("/etc/prometheus", str(folder)).replace("INSTANCE", API_ADDRESS))
    assert json.loads(ready)["database"] == "ok"


def test_separate_hosts_add_failover_to_the_fleet_of_the_guide(site):
    [inventory] = blocks("separate-hosts.md", "2. Write the inventory")
    [apply] = blocks("separate-hosts.md", "3. Apply it")
    shell(site, "fleet namespace create from-before")
    # As the page says for hypervisors without a spare interface.
    follow(site, inventory.replace("    sf_bridges: {br0: eno2}\n", "").replace("lan=bridge:br0,", ""))

    follow(site, apply)

    assert_replicates(*(site.hosts[name] for name in ("c1", "c2", "c3")))
    site.hosts["c1"].run("systemctl stop sf-api")
    assert "from-before" in shell(site, "fleet namespace list")
    assert [node["state"] for node in json.loads(shell(site, "fleet --json node list"))["items"]] == ["active"] * 2
    site.hosts["c1"].run("systemctl start sf-api")


def test_all_five_hosts_are_patched(site):
    _, patch, _ = blocks("patching.md", "Patch and reboot all hosts")
    [promote] = blocks("mariadb-replicas.md", "Promote a replica")
    [patch_primary] = blocks("mariadb-replicas.md", "Patch the MariaDB primary")
    c1, c2, c3 = (site.hosts[name] for name in ("c1", "c2", "c3"))
    (site.inventory / "group_vars/all.json").write_text(json.dumps(LAB_VALUES | {"sf_patch_reboot": "always"}))
    before = {name: host.run(BOOT_ID) for name, host in site.hosts.items()}

    def not_rebooted():
        return [name for name, host in site.hosts.items() if host.run(BOOT_ID) == before[name]]

    follow(site, patch)
    assert not_rebooted() == ["c1"]
    c1.run("systemctl stop mariadb")
    assert c2.run(promote) == "promoted"
    follow(site, patch_primary.replace("HOST", "c1"))

    assert not_rebooted() == []
    assert_replicates(c2, c1, c3)
    c1.run(". /etc/sf/admin.sh; fleet ctl verify-ledger")
