"""One roll-out to three container hosts, with a real guest. Each test leaves the fleet healthy."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.deploy.container_hosts import ContainerHost, boot, has_room, qemu_pids
from tests.deploy.site import PrivateNetwork, wait_until
from tests.deploy.wire import CAPTURE, CAPTURING

# The first test's timeout includes the roll-out and, with an empty cache, building the root file system.
pytestmark = [pytest.mark.system, pytest.mark.timeout(3000)]

CONTROL, NODE = ("sf-api", "sf-reconciler"), ("sf-resources", "sf-worker")
WATCHERS = ("sf-firewall", "sf-tpm", "sf-uplinks")
DAEMONS = {"c1": CONTROL, "h1": NODE, "h2": NODE}
UNITS = [(host, unit) for host in ("c1", "h1") for unit in DAEMONS[host]]
INSTANCES = "/srv/my 9%n"  # systemd expands %n and splits at spaces
ADD_PORT = "ip link add spare type veth peer name switch"
GPUS = {"gpus": [{"uuid": "GPU-1", "model": "NVIDIA A100", "compute_cap": "8.0", "memory_mb": 40960}]}
H2 = {"sf_node_ram_reservation_gb": "0.5", "sf_node_labels": {"rack": "b"}, "sf_gpu_inventory": GPUS}


def fleet(site: PrivateNetwork, command: str, *, check: bool = True) -> str:
    return site.hosts["c1"].run(f". /etc/sf/admin.sh; fleet {command}", check=check)


def show(site: PrivateNetwork, kind: str, name: str):
    """Return the object, or {} while the API is down."""
    return json.loads(fleet(site, f"--json {kind} show {name}", check=False) or "{}")


def roll_out(site: PrivateNetwork, *arguments: str) -> list[int]:
    """Run site.yml and return each host's number of changes."""
    done = site.play("site.yml", "--diff", *arguments)
    with (site.folder / "ansible.log").open("a") as log:
        log.write(done.output)
    assert done.returncode == 0, done.output[-6000:]
    return [done.counts(name)["changed"] for name in site.hosts]


def create(site: PrivateNetwork, name: str, options: str = "") -> None:
    fleet(site, f"instance create {name} --image tiny --memory 128M --disk 1G {options}")


def wait_for_page(host: ContainerHost) -> None:
    def served() -> bool:
        address = show(host.site, "instance", "web").get("ports", {}).get("80")
        get = f"from urllib.request import urlopen; print(urlopen('http://{address}', timeout=10).read())"
        return bool(address) and "<h1>web</h1>" in host.run("python3", stdin=get, check=False)

    wait_until(served, f"the guest serves its page on {host.name}")


def daemon_pids(site: PrivateNetwork) -> dict[tuple[str, str], str]:
    return {(name, unit): site.hosts[name].unit(unit, "MainPID") for name, units in DAEMONS.items() for unit in units}


def assert_recovers(host: ContainerHost) -> None:
    """The guest serves its page, its host takes a new guest, and the ledger agrees with libvirt."""
    site = host.site
    wait_for_page(host)
    probe = f"instance create probe --image tiny --memory 128M --disk 1G --node {host.name}"
    wait_until(lambda: has_room(site.hosts["c1"], probe), f"{host.name} has room")
    fleet(site, f"{probe} --wait")
    fleet(site, "instance delete probe --wait")
    wait_until(lambda: fleet(site, "ctl audit-domains >&2 && echo agree", check=False), "domains and charges agree")
    fleet(site, "ctl verify-ledger")


@pytest.fixture(scope="module")
def site(wheel, host_packages):
    with boot() as site:
        site.write_inventory(
            sf_fleet_wheel=str(wheel),
            sf_instances_path=INSTANCES,
            sf_node_networks="default=user,lan=bridge:br0,nat=libvirt:default",
            sf_node_ram_reservation_gb=0.25,
            sf_node_cpu_reservation_threads=0,
            sf_node_disk_reservation_gb=0,
            sf_bridges={"br0": "spare"},
            sf_api_workers=1,
            sf_user_id=64900,
            # The hosts report the load of the machine that runs the tests.
            sf_cluster_config={"SHOW_NODES_TO_TENANTS": True, "SCHEDULER_TARGET_LOAD": 0, "RECOVERY_PACE": "normal"},
        )
        (site.inventory / "host_vars").mkdir(exist_ok=True)
        (site.inventory / "host_vars/h2.json").write_text(json.dumps(H2))
        for name in ("h1", "h2"):
            site.hosts[name].run(ADD_PORT)
        roll_out(site)
        for name in ("vmlinuz", "initramfs"):
            shutil.copy(host_packages / name, site.hosts["c1"].path("/root"))
        fleet(site, "image add tiny /root/vmlinuz --initrd /root/initramfs")
        create(site, "web", "--node h1 --wait")
        wait_for_page(site.hosts["h1"])
        yield site


@pytest.fixture
def host(site):
    """The hypervisor that runs the guest."""
    return next(host for host in site.hosts.values() if qemu_pids(host))


def test_hosts_run_daemons_of_their_groups(site):
    for name, units in DAEMONS.items():
        listed = site.hosts[name].run("systemctl list-units --plain --no-legend --state=running 'sf-*.service'")
        watchers = WATCHERS if units == NODE else ()
        assert re.findall(r"^(\S+)\.service", listed, re.MULTILINE) == sorted((*units, *watchers))


def test_inventory_values_reach_fleet(site):
    assert "NODE_RAM_RESERVATION_GB=0.25\n" in site.hosts["h1"].path("/etc/sf/config").read_text()
    assert "NODE_RAM_RESERVATION_GB=0.5\n" in site.hosts["h2"].path("/etc/sf/config").read_text()
    assert json.loads(site.hosts["h2"].path("/etc/sf/gpus.json").read_text()) == GPUS
    assert {host.run("id -u sf; id -g sf") for host in site.hosts.values()} == {"64900\n64900"}
    assert show(site, "node", "h2")["labels"]["rack"] == "b"
    assert json.loads(fleet(site, "--json ctl get-config SHOW_NODES_TO_TENANTS"))["value"] == "true"


def test_libvirtd_starts_all_its_threads(site):
    pool = site.hosts["h1"].run("virt-admin -c libvirtd:///system server-threadpool-info libvirtd")
    assert re.findall(r"(?:min|max|n)Workers *: (\d+)", pool) == ["40", "40", "40"]


def test_daemons_cannot_change_their_code_or_configuration(host):
    assert host.run(r"find /opt/sf /etc/sf ! -type l \( -user sf -o -perm /022 \)") == ""
    assert host.run("getent passwd sf").endswith("/nologin")


@pytest.mark.parametrize(("name", "unit"), UNITS)
def test_running_unit_is_sandboxed(site, name, unit):
    host = site.hosts[name]
    host.run(f"systemd-analyze security --threshold={20 if unit in CONTROL else 35} {unit}")
    pid = host.unit(unit, "MainPID")
    status = dict(re.findall(r"(\w+):\t(\w+)", host.run(f"cat /proc/{pid}/status")))

    assert status["Uid"] != "0"
    assert (int(status["CapBnd"], 16), status["NoNewPrivs"], status["Seccomp"]) == (0, "1", "2")
    assert host.run(f"findmnt --task {pid} --noheadings --output OPTIONS /").startswith("ro,")


def test_guest_migrates_over_tls(site, host):
    target = site.hosts["h2" if host.name == "h1" else "h1"]
    with ThreadPoolExecutor() as pool:
        capture = pool.submit(target.run, "python3 - eth0", stdin=CAPTURE)
        wait_until(target.path(CAPTURING).exists, "the capture starts")
        try:
            fleet(site, f"instance migrate web --to {target.name} --wait")
        finally:
            target.path(CAPTURING).unlink()
    size, readable = map(int, capture.result().split())

    assert size > 1_000_000
    assert readable == 0
    wait_for_page(target)
    assert fleet(site, "instance console web").count("FLEET-UP") == 1
    assert host.run("virsh list --all --name") == ""
    fleet(site, "ctl verify-ledger")


def test_filter_and_nat_return_after_nftables_and_after_a_manual_flush(site, host):
    def rules():
        return host.run("ebtables-save -t nat | sed /^#/d; iptables -t nat -S")

    def is_reloading():
        threads = f"/proc/{host.unit('libvirtd', 'MainPID')}/task/*/comm"
        return "daemon-reload" in host.run(f"cat {threads} || true")

    fleet(site, "network create red --on lan --subnet 203.0.113.0/24 --range 203.0.113.10-203.0.113.19")
    create(site, "filtered", f"--network red --node {host.name} --wait")
    host.run("apt-get install -qq --no-install-recommends nftables")
    wait_until(lambda: "drop" in host.run("nft list table bridge fleet_gate", check=False), "the gate is ready")
    before = rules()
    assert "203.0.113.10" in before
    assert "MASQUERADE" in before

    for flush in ("systemctl restart nftables", "nft flush ruleset"):
        host.run(flush)
        wait_until(lambda: rules() == before, f"the rules return after `{flush}`")
        wait_until(lambda: not is_reloading(), "libvirtd has replaced the filter too")

    assert host.unit("sf-firewall", "NRestarts") == "0"
    fleet(site, "instance delete filtered --wait")
    fleet(site, "network delete red")


@pytest.mark.soak
def test_node_reports_a_missing_port_until_it_is_created_anew(site, host):
    host.run("ip link delete spare")
    wait_until(lambda: "br0 lacks its uplink spare" in fleet(site, f"node events {host.name}"), "the node reports it")

    host.run(ADD_PORT)

    wait_until(lambda: "spare" in host.run("ip link show master br0"), "the port returns to its bridge")
    wait_until(lambda: "node network repaired" in fleet(site, f"node events {host.name}"), "the report ends")


def test_guest_survives_restarts_of_fleet_and_libvirt_and_its_log_is_cut_meanwhile(site, host):
    before = qemu_pids(host)
    log = host.path(f"{INSTANCES}/{show(site, 'instance', 'web')['uuid']}/console.log")
    host.run("systemctl stop sf.target")
    wait_until(lambda: {host.unit(unit, "ActiveState") for unit in NODE} == {"inactive"}, "the daemons stop")
    assert host.unit("sf-cut-logs.timer", "ActiveState") == "active"
    host.run("systemctl stop sf-cut-logs.timer sf-cut-logs")  # the start below would join a run that is past this log
    with log.open("ab") as console:
        console.write(b"flood\n" * 2**21 + b"last line\n")
    host.run("systemctl start sf-cut-logs")
    assert log.stat().st_size < 2**20
    host.run("systemctl start sf.target sf-cut-logs.timer")
    wait_until(lambda: {host.unit(unit, "ActiveState") for unit in NODE} == {"active"}, "the daemons start")
    host.run("systemctl restart libvirtd")

    assert_recovers(host)
    assert qemu_pids(host) == before
    assert "flood\nlast line" in fleet(site, "instance console web")


@pytest.mark.soak
def test_guest_starts_again_after_its_host_crashes(host):
    with host.crashed():
        fleet(host.site, "ctl verify-ledger")

    assert_recovers(host)


@pytest.mark.soak
def test_guest_starts_again_after_its_host_reboots(host):
    host.reboot()

    assert_recovers(host)


@pytest.mark.soak
@pytest.mark.parametrize("fault", [ContainerHost.frozen, ContainerHost.disconnected])
def test_silent_host_goes_missing_and_catches_up(site, host, fault):
    before = qemu_pids(host)
    with fault(host):
        create(site, "queued", f"--node {host.name}")
        wait_until(lambda: show(site, "node", host.name)["state"] == "missing", "the node is missing")
        create(site, "elsewhere", "--wait")
        assert show(site, "instance", "elsewhere")["node"] != host.name
    wait_until(lambda: show(site, "instance", "queued")["state"] != "creating", "the queued create ends")
    fleet(site, "instance delete queued elsewhere --wait")

    assert_recovers(host)
    assert qemu_pids(host) == before


@pytest.mark.soak
def test_fleet_recovers_after_control_host_crashes(site, host):
    before = qemu_pids(host)
    with site.hosts["c1"].crashed():
        host.run("systemctl restart --no-block sf-worker")

    assert_recovers(host)
    assert qemu_pids(host) == before


@pytest.mark.soak
def test_daemons_that_start_without_database_wait_for_it(site, host):
    """The daemons recover without an operator and without a restart storm."""
    control = site.hosts["c1"]
    control.run("systemctl stop mariadb sf-api sf-reconciler; systemctl start --no-block sf-api sf-reconciler")
    journal = "journalctl -q _SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID sf-api)"
    wait_until(lambda: "database" in control.run(journal).lower(), "the API misses the database")
    control.run("systemctl start mariadb")

    assert_recovers(host)
    assert [control.unit(unit, "NRestarts") for unit in CONTROL] == ["0", "0"]


@pytest.mark.soak
def test_watchdog_restarts_hung_daemon(host):
    before = host.unit("sf-worker", "MainPID")
    host.run(f"kill -STOP {before}")
    wait_until(lambda: host.unit("sf-worker", "MainPID") not in {"0", before}, "another worker starts")

    assert_recovers(host)


@pytest.mark.soak
@pytest.mark.parametrize("arguments", [(), ("--check",)], ids=["run", "check"])
def test_second_run_changes_and_restarts_nothing(site, arguments):
    before = daemon_pids(site)

    assert roll_out(site, *arguments) == [0, 0, 0]
    assert daemon_pids(site) == before


@pytest.mark.soak
def test_next_run_performs_missed_restart(site):
    """A run ended between writing the file and the restart, so the next one finds no file to change."""
    before = daemon_pids(site)
    site.hosts["h2"].run("sed -i s/RAM_RESERVATION_GB=0.5/RAM_RESERVATION_GB=0.75/ /etc/sf/config")
    (site.inventory / "host_vars/h2.json").write_text(json.dumps(H2 | {"sf_node_ram_reservation_gb": 0.75}))
    roll_out(site)

    assert {key for key, pid in daemon_pids(site).items() if pid != before[key]} == {("h2", unit) for unit in NODE}


def test_node_has_no_database_url(host):
    environments = " ".join(f"/proc/{host.unit(unit, 'MainPID')}/environ" for unit in NODE)

    assert "/environ" in host.run(f"grep -l REDIS_URL {environments}")
    assert host.run(f"grep -rl DATABASE_URL /etc/sf /etc/systemd/system {environments}", check=False) == ""


def test_no_secret_in_arguments_logs_or_world_readable_files(site):
    secrets = {(site.inventory / "secrets/accounts.seed").read_text().strip()}
    secrets |= set(site.hosts["c1"].run("awk 1 /var/lib/sf/admin.key /etc/redis/admin.password").split())
    secrets |= {site.hosts[name].run("cat /etc/sf/node.token") for name in ("h1", "h2")}
    for host in site.hosts.values():
        secrets |= set(re.findall(r"(?:://[^:/]+:|SECRET=')([^@']+)", host.run("cat /etc/sf/secrets/*")))
        secrets |= set(host.run("find /etc -name '*key.pem' -exec sed -sn 3p {} +").split())
    assert len(secrets) >= 20
    patterns = "\n".join(secrets)
    ansible = (site.folder / "ansible.log").read_text()

    for host in site.hosts.values():
        visible = ansible + host.run("ps -eww -o args; journalctl --all -o verbose; systemctl show '*.service'")
        assert [line for secret in secrets if secret in visible for line in visible.split("\n") if secret in line] == []
        assert host.run("grep -rlFf - /var/log", stdin=patterns, check=False) == ""
        search = f"runuser -u nobody -- grep -rlsFf - /etc /run /tmp /var /root /opt/sf/wheels '{INSTANCES}'"
        assert host.run(search, stdin=patterns, check=False) == ""
    assert site.run("find", site.inventory / "secrets", "-maxdepth", "0", "-perm", "/077") == ""


@pytest.mark.soak
def test_machine_image_has_enabled_units_and_starts_nothing(wheel):
    with boot({"c1": 12, "h1": 12}) as site:
        site.write_inventory(
            sf_fleet_wheel=str(wheel),
            sf_manage_services=False,
            sf_node_backend="simulated",
            sf_database_url="mysql+pymysql://fleet:p#ss$word@127.0.0.1/fleet",
            sf_redis_url="redis://127.0.0.1:6379/0",
        )
        groups = {"control": {"hosts": {"c1": {}}}, "hypervisors": {"hosts": {"h1": {}}}}
        (site.inventory / "hosts.yml").write_text(json.dumps(groups))
        roll_out(site)
        host = site.hosts["h1"]

        for unit in NODE:
            assert (host.unit(unit, "UnitFileState"), host.unit(unit, "ActiveState")) == ("enabled", "inactive")
        host.run("/opt/sf/venv/bin/pip check")
