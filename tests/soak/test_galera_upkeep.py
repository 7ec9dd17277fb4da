"""A fleet with simulated guests is converted to Galera, and then goes through each playbook. The tests run in order."""

import contextlib
import json
import shutil
import statistics
import subprocess
import sys
from itertools import pairwise

import pytest
import yaml

from tests.deploy.container_hosts import SHARED_FOLDER, boot
from tests.deploy.images import build_wheel
from tests.deploy.patching import BOOT_ID, OFFER_UPGRADE, VERSION, everywhere, fleet, node_states
from tests.deploy.roots import REPOSITORY
from tests.soak.other_releases import with_next_format

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]

HOSTS = ("c1", "c2", "c3")
SERVER_PID = "systemctl show --value --property=MainPID mariadb"
RELEASE = "readlink /opt/sf/venv"
FAULT = "/etc/systemd/system/mariadb.service.d/fault.conf"
# Creates namespaces until its input ends, and prints those that were acknowledged. A rotation changes ca.pem.
WRITER = """
import select, sys, time
from fleet.client import Client, ClientError
urls, key, ca_file = sys.argv[1:]
print("system", time.monotonic())
while not select.select([sys.stdin], [], [], 2)[0]:
    try:
        with Client(urls, "system", key, ca_file, retries=False) as client:
            print(client.namespaces.create(f"n{time.time_ns()}").name, time.monotonic())
    except ClientError:
        pass
print("system", time.monotonic())
"""
# The operator's own tasks run between the upgrade and the reboot. A new package of MariaDB restarts the server.
OWN_TASKS = """
- ansible.builtin.shell: >-
    /opt/sf/sf-deploy fleet --json ctl hand-over-writer --from {{ inventory_hostname }} > /root/writer
- ansible.builtin.shell: DEBIAN_FRONTEND=noninteractive apt-get install --yes --reinstall galera-4 mariadb-server
  when: inventory_hostname == 'c2'
"""


def play(site, playbook, *arguments, fails=False, **values):
    done = site.play(playbook, *arguments, "-e", json.dumps(values, default=str))
    assert bool(done.returncode) is fails, done.output[-6000:]
    return " ".join(done.output.split())


def use_groups(site, mode, *, mariadb=HOSTS, others=HOSTS):
    members = {"mariadb": mariadb} | dict.fromkeys(("control", "redis", "hypervisors"), others)
    groups = {
        group: {"hosts": {name: {"ansible_host": site.addresses[name]} for name in names}}
        for group, names in members.items()
    }
    inventory = groups | {"all": {"vars": {"sf_mariadb_mode": mode}}}
    (site.inventory / "hosts.yml").write_text(yaml.safe_dump(inventory, sort_keys=False))


def sql(host, statement):
    return host.run("mariadb -BN fleet", stdin=f"SET wsrep_sync_wait = 1; {statement}")


def namespaces_of_complete_cluster(site):
    everywhere(site, "/usr/local/sbin/sf-galera wait 0 3")
    fleet(site, "ctl verify-ledger")
    (names,) = {sql(host, "SELECT name FROM namespaces ORDER BY name") for host in site.hosts.values()}
    return set(names.split())


@contextlib.contextmanager
def writing(site, *, pause_ratio_max=25):
    """A client writes throughout the block. Afterwards, each member must have all that was acknowledged.

    The longest pause between two writes is judged against the median pause, which is the client's undisturbed pace.
    """
    urls = ",".join(f"https://{address}:13000" for address in site.addresses.values())
    key = site.hosts["c1"].run("cat /var/lib/sf/admin.key")
    command = (*site.enter, sys.executable, "-c", WRITER, urls, key, site.inventory / "secrets/ca.pem")
    log = site.folder / "writes"
    with log.open("w") as output, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output) as client:
        yield
    assert client.returncode == 0
    names, times = zip(*map(str.split, log.read_text().splitlines()), strict=True)
    pauses = [later - earlier for earlier, later in pairwise(map(float, times))]
    median_seconds = statistics.median(pauses)
    print(f"{len(names) - 2} writes, usually {median_seconds:.1f} s and at most {max(pauses):.0f} s apart")
    assert len(names) > 2
    assert set(names) <= namespaces_of_complete_cluster(site)
    if pause_ratio_max is not None:
        assert max(pauses) / median_seconds < pause_ratio_max


@contextlib.contextmanager
def unable_to_start(host):
    host.run(f"install -D -m 644 /dev/stdin {FAULT}", stdin="[Service]\nExecStartPre=/bin/false\n")
    try:
        yield
    finally:
        host.run(f"rm {FAULT}; systemctl daemon-reload")


@contextlib.contextmanager
def looking_older(host, release):
    """The playbooks know a release by the files of its revisions."""
    folder = host.path(f"/opt/sf/{release}/lib")
    newer = [file for file in folder.glob("*/*/fleet/ledger/migrations/versions/r*.py") if file.name > "r0026"]
    hidden = [file.rename(file.with_suffix(".hidden")) for file in newer]
    try:
        yield
    finally:
        for file in hidden:
            file.rename(file.with_suffix(".py"))


def roll_out(site):
    """c2 is the primary, c1 its replica, and c3 is empty."""
    site.write_inventory(
        sf_fleet_wheel=str(build_wheel(site.folder)),
        sf_node_backend="simulated",
        # A simulated migration writes the destination's file, so all hosts need the same folder.
        sf_instances_path=f"{SHARED_FOLDER}/instances",
        sf_user_id=64900,
        sf_node_ram_reservation_gb=0.25,
        sf_node_cpu_reservation_threads=0,
        sf_node_disk_reservation_gb=0,
        sf_api_workers=1,
        sf_install_xterm=False,
        sf_install_novnc=False,
        sf_settle_seconds=0,
        sf_mariadb_buffer_pool_mb=64,
        sf_cluster_config={"SCHEDULER_TARGET_LOAD": 0},
    )
    use_groups(site, "replication", mariadb=("c2", "c1"), others=("c1",))
    play(site, "site.yml")
    fleet(site, "instance create web --cpus 1 --memory 128M --disk 1G --wait")


@pytest.fixture(scope="module")
def site():
    with boot(dict.fromkeys(HOSTS, 12)) as site:
        roll_out(site)
        yield site


def test_conversion_is_refused_before_any_change(site):
    control = site.hosts["c1"]
    before = everywhere(site, f"{SERVER_PID}; ls -R /etc/mysql")

    use_groups(site, "galera", mariadb=("c1", "c2"))
    assert "three or five hosts" in play(site, "convert-to-galera.yml", fails=True)
    use_groups(site, "galera")
    with looking_older(control, control.run(RELEASE)):
        assert "first run rollout.yml" in play(site, "convert-to-galera.yml", fails=True)
    assert "the backup to" in play(site, "convert-to-galera.yml", fails=True, sf_backup_path="/etc/hostname")

    assert everywhere(site, f"{SERVER_PID}; ls -R /etc/mysql") == before


def test_interrupted_conversion_continues_from_the_primary(site):
    use_groups(site, "galera")

    with writing(site, pause_ratio_max=None):  # the outage lasts until the operator repeats the playbook
        with unable_to_start(site.hosts["c2"]):
            output = play(site, "convert-to-galera.yml", fails=True, sf_galera_join_seconds=5)
        assert "Start a new cluster" in output.rpartition("TASK")[2], output[-3000:]
        assert site.addresses["c2"] in site.hosts["c1"].run("mariadb -e 'SHOW SLAVE STATUS'")
        play(site, "convert-to-galera.yml")

    (archive,) = site.hosts["c1"].path("/var/backups/sf/before-galera").iterdir()
    assert archive.name in output
    assert set(everywhere(site, "mariadb -BNe 'SHOW SLAVE STATUS; SELECT @@read_only'").values()) == {"0"}
    assert fleet(site, "instance show web")["state"] == "running"


def test_repeated_conversion_restarts_no_member(site):
    before = everywhere(site, SERVER_PID)

    play(site, "convert-to-galera.yml")

    assert everywhere(site, SERVER_PID) == before


def test_recovery_of_a_running_cluster_only_audits(site):
    before = everywhere(site, SERVER_PID)

    assert "fleet ctl audit-domains:" in play(site, "recover-galera.yml", sf_galera_confirmed=True)

    assert everywhere(site, SERVER_PID) == before


def test_all_hosts_are_patched_and_none_as_the_writer(site):
    fleet(site, "ctl set-config SURVIVE node")
    everywhere(site, OFFER_UPGRADE)
    (site.inventory / "own.yml").write_text(OWN_TASKS)
    before = everywhere(site, BOOT_ID)

    with writing(site):
        play(site, "patch.yml", sf_patch_tasks="own.yml")

    assert set(everywhere(site, BOOT_ID).values()).isdisjoint(before.values())
    assert set(everywhere(site, VERSION).values()) == {"2"}
    assert node_states(site) == dict.fromkeys(HOSTS, "finished")
    assert fleet(site, "instance show web")["state"] == "running"
    for name, handover in everywhere(site, "cat /root/writer").items():
        assert json.loads(handover)["before"] != f"{site.addresses[name]}:3306"


def test_member_is_rebooted_only_while_the_others_work(site):
    before = everywhere(site, BOOT_ID)
    site.hosts["c3"].run("systemctl stop mariadb")

    output = play(site, "drain.yml", fails=True, sf_drain="c2", sf_health_seconds=5)
    assert "Wait until MariaDB and Redis work" in output.rpartition("TASK")[2], output[-3000:]
    assert everywhere(site, BOOT_ID) == before

    site.hosts["c3"].run("systemctl start mariadb")
    with writing(site):
        play(site, "drain.yml", sf_drain="c2")
    assert site.hosts["c2"].run(BOOT_ID) != before["c2"]


def test_rotation_replaces_the_passwords_and_galeras_authority(site):
    everywhere(site, "cp /etc/mysql/galera/cert.pem /etc/mysql/fleet-backup.cnf /root")
    accepted = """
        ! openssl verify -CAfile /etc/mysql/galera/ca.pem /root/cert.pem >&2 || echo certificate
        ! mariadb --defaults-file=/root/fleet-backup.cnf -e 'DO 1' || echo password
    """
    assert set(everywhere(site, accepted).values()) == {"certificate\npassword"}

    with writing(site):
        play(site, "rotate-secrets.yml")

    assert set(everywhere(site, accepted).values()) == {""}
    assert set(everywhere(site, "/usr/local/sbin/sf-galera outdated").values()) == {""}


def test_backup_of_an_earlier_writer_is_restored_on_all_members(site):
    host = site.hosts["c3"]
    host.run("timeout 300 systemctl start sf-backup || { journalctl --unit sf-backup >&2; false; }")
    archive = shutil.copy(max(host.path("/var/backups/sf").glob("*.zip")), site.folder / "backup.zip")
    before = namespaces_of_complete_cluster(site)
    fleet(site, "ctl hand-over-writer")
    fleet(site, "namespace create later")

    play(site, "restore.yml", sf_restore_from=archive, sf_restore_confirmed=True, sf_restore_rebuild=True)

    assert namespaces_of_complete_cluster(site) == before
    fleet(site, "instance create after-restore --cpus 1 --memory 128M --disk 1G --wait")


def test_upgrade_changes_the_schema_of_all_members_and_its_rollback_restores_it(site, tmp_path):
    (wheel,) = site.folder.glob("*.whl")
    before = everywhere(site, RELEASE)

    play(site, "rollout.yml", sf_fleet_wheel=with_next_format(wheel, tmp_path))
    assert all("probe" in sql(host, "SHOW INDEX FROM namespaces") for host in site.hosts.values())

    play(site, "rollback.yml", sf_rollback_confirmed=True)
    assert all("probe" not in sql(host, "SHOW INDEX FROM namespaces") for host in site.hosts.values())
    assert everywhere(site, RELEASE) == before


def test_manual_leads_back_to_a_single_server_which_is_converted_again(site):
    section = (REPOSITORY / "docs/operator/convert-to-galera.md").read_text().partition("## Go back")[2]
    everywhere(site, section.partition("```sh")[2].partition("```")[0])
    use_groups(site, "replication", mariadb=("c1",))
    archive = site.folder / "backup.zip"
    play(site, "restore.yml", sf_restore_from=archive, sf_restore_confirmed=True, sf_restore_rebuild=True)

    use_groups(site, "galera")
    with writing(site, pause_ratio_max=50):
        play(site, "convert-to-galera.yml")

    fleet(site, "instance delete web --wait")
