"""Moves a site's Ceph onto its three hosts: each gets a monitor and an OSD, from Debian's packages and units.

The first monitor and the manager stay on the controller, whose OSD ends up empty. The site stays like that.
"""

import json

from tests.deploy import images
from tests.deploy.container_hosts import ContainerHost
from tests.deploy.site import PrivateNetwork, wait_until
from tests.soak.checklist_site import shell
from tests.soak.runbooks import blocks

PAGE = "ceph-on-hosts.md"
KEYRING = "secrets/fleet-patch.keyring"
SETTINGS = """
ms_bind_msgr1 = false
auth_allow_insecure_global_id_reclaim = false
mon_data_avail_crit = 0
public_addr = {address}
cluster_addr = {address}
bluestore_block_size = 64G
osd_memory_target = 1G
"""
ADD_MONITOR = """
install -d -o ceph -g ceph /var/lib/ceph/mon/ceph-{name}
ceph-mon --id {name} --mkfs --monmap /etc/ceph/monmap --keyring /etc/ceph/mon.keyring --setuser ceph --setgroup ceph
rm /etc/ceph/monmap /etc/ceph/mon.keyring
systemctl enable --now ceph.target ceph-mon.target ceph-mon@{name}
"""
ADD_OSD = """
folder=/var/lib/ceph/osd/ceph-{number}
mkdir -p $folder
cat > $folder/keyring
ceph-osd --id {number} --mkfs --osd-uuid {uuid} --no-mon-config
chown -R ceph:ceph $folder
systemctl enable --now ceph-osd.target ceph-osd@{number}
"""
SPREAD = """
ceph osd crush reweight osd.0 0
ceph osd crush rule create-replicated by-host default host
ceph osd pool set vms crush_rule by-host
ceph osd pool set vms size 3
ceph osd pool set vms min_size 2
"""


def ask(site: PrivateNetwork, words: str):
    return json.loads(shell(site, f"ceph --format json {words} 2>/dev/null"))


def osds_in(site: PrivateNetwork, state: str) -> set[int]:
    return {osd["osd"] for osd in ask(site, "osd dump")["osds"] if state in osd["state"]}


def osd_of(host: ContainerHost) -> int:
    [number] = ask(host.site, "node ls osd")[host.name]
    return number


def await_whole(site: PrivateNetwork) -> None:
    def is_whole() -> bool:
        status = ask(site, "status")
        states = {group["state_name"] for group in status["pgmap"].get("pgs_by_state", ())}
        has_all_osds = status["osdmap"]["num_up_osds"] == len(site.hosts) + 1
        return set(status["quorum_names"]) >= site.hosts.keys() and has_all_osds and states == {"active+clean"}

    wait_until(is_whole, "Ceph has all its daemons and copies", 900, pause_seconds=3)


def install(site: PrivateNetwork) -> None:
    """It is safe to repeat."""
    for host in site.hosts.values():
        if not host.run("systemctl list-units --plain --no-legend 'ceph-osd@*'"):
            _add_daemons(host)
    shell(site, SPREAD)
    await_whole(site)
    [create_key] = blocks(PAGE, "Run Ceph on fleet's hosts")
    shell(site, f"cd ~/fleet-site/secrets\n{create_key}")


def _add_daemons(host: ContainerHost) -> None:
    site = host.site
    host.offer(images.further_packages(host.release, "ceph-mon ceph-osd"))
    host.run("apt-get update -qq && apt-get install -qq --no-install-recommends ceph-mon ceph-osd")
    of_clients = (site.folder / "ceph/fleet.conf").read_text()
    host.run("cat > /etc/ceph/ceph.conf", stdin=of_clients + SETTINGS.format(address=host.address))
    if host.name not in ask(site, "quorum_status")["quorum_names"]:
        shell(site, "ceph mon getmap -o ~/monmap; ceph auth get mon. -o ~/mon.keyring")
        for name in ("monmap", "mon.keyring"):
            host.path(f"/etc/ceph/{name}").write_bytes((site.folder / name).read_bytes())
        host.run(ADD_MONITOR.format(name=host.name))
        wait_until(lambda: host.name in ask(site, "quorum_status")["quorum_names"], f"mon.{host.name} joins")
    uuid = host.run("systemd-id128 machine-id --uuid")
    number = ask(site, f"osd create {uuid}")["osdid"]
    grants = "mon 'profile osd' mgr 'profile osd' osd 'allow *'"
    keyring = shell(site, f"ceph auth get-or-create osd.{number} {grants} 2>/dev/null")
    host.run(ADD_OSD.format(number=number, uuid=uuid), stdin=f"{keyring}\n")
