"""The fleet of the checklist as its operator sees it, with three guests that write numbered blocks."""

import contextlib
import json
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from fleet.client import Client
from fleet.client.errors import ClientError
from tests.deploy.container_hosts import ContainerHost
from tests.deploy.site import PrivateNetwork, wait_until
from tests.deploy.site_power import Power
from tests.support.guests.numbered_blocks import NumberedBlocks
from tests.support.guests.ssh_guest import SSH_OPTIONS

FLOATING_ADDRESS = "192.0.2.100"
GUESTS = ("one", "two", "three")
SMALL_GUEST = {"image": "tiny", "cpus": 1, "memory_mb": 128, "disk_gb": 1}
REDIS = "REDISCLI_AUTH=$(</etc/redis/admin.password) redis-cli --tls --cacert /etc/sf/tls/ca.pem --user admin"
# Under emulation, the key exchange costs more than the scripts.
SHARED_CONNECTION = ("-oControlMaster=auto", "-oControlPersist=120", "-oControlPath=/run/guest-%p")


class Guest:
    def __init__(self, fleet: "ThreeHosts", name: str) -> None:
        self.fleet = fleet
        self.name = name
        self.blocks = NumberedBlocks(self.run, [])

    def find(self) -> None:
        """Wait until the guest answers. Its port is new after each start and each migration."""

        def answers() -> bool:
            shown = self.fleet.instance(self.name)
            self.uuid = shown["uuid"]
            self.host = self.fleet.site.hosts[shown["node"]]
            self.port = shown.get("ports", {}).get("22", "").partition(":")[2]
            return bool(self.port) and self.run("hostname", check=False) == self.name

        wait_until(answers, f"the guest {self.name} answers", pause_seconds=3)

    def run(self, script: str, *, check: bool = True) -> str:
        login = ["ssh", *SSH_OPTIONS, *SHARED_CONNECTION, "-i", "/root/key", "-p", self.port, "127.0.0.1", script]
        return self.host.run(shlex.join(login), check=check)

    def is_writing(self) -> bool:
        """False after a boot."""
        return self.run("ls /run/write || true") != ""

    def keep_writing(self) -> None:
        if not self.is_writing():
            self.blocks.start(self.blocks.moment(), pause_seconds=1)

    def move_to(self, host: ContainerHost) -> None:
        """Without KVM, QEMU 7.2 can lose a running guest's writes to its memory (docs/reference/versions.md)."""
        if self.host is not host:
            self.host.run(f"virsh suspend {self.uuid}")
            self.fleet.api.instances.migrate(self.name, node=host.name).wait(300)
            host.run(f"virsh resume {self.uuid}")
            self.find()


class ThreeHosts:
    """Use it inside the site's network."""

    def __init__(self, site: PrivateNetwork) -> None:
        self.site = site
        self.hosts = list(site.hosts.values())
        self.api = self.client(*(host.address for host in self.hosts))
        self.guests = [Guest(self, name) for name in GUESTS]

    def client(self, *addresses: str, **options: object) -> Client:
        secrets = self.site.inventory / "secrets"
        urls = [f"https://{address}:13000" for address in addresses]
        return Client(urls, key=(secrets / "admin.key").read_text(), ca_file=secrets / "ca.pem", **options)

    def instance(self, name: str) -> dict:
        return self.api.get(f"/instances/{name}")

    def others(self, host: ContainerHost) -> list[ContainerHost]:
        return [other for other in self.hosts if other is not host]

    def running_hosts(self) -> list[ContainerHost]:
        return [host for host in self.hosts if Power(host).is_on()]

    def command(self, words: str, *, check: bool = True) -> str:
        return self.running_hosts()[0].run(f". /etc/sf/admin.sh; fleet {words}", check=check)

    def sql(self, statement: str) -> str:
        return self.running_hosts()[0].run("mariadb -BN fleet", stdin=f"SET wsrep_sync_wait = 1; {statement}")

    def fencings(self) -> list[dict]:
        """Newest first, and only those that cut a host off."""
        return [fencing for fencing in self.api.iterate("/fencings") if fencing["action"] in {"off", "block"}]

    def address_holders(self) -> list[ContainerHost]:
        return [host for host in self.running_hosts() if host.run(f"ip -oneline address show to {FLOATING_ADDRESS}")]

    def return_to_service(self) -> None:
        """Do all that an operator has to do after a fault: switch the power on, and uncordon."""
        for power in map(Power, self.hosts):
            if power.is_hanging():
                power.cut()
            if not power.is_on():
                power.restore()

        def are_active() -> bool:
            with contextlib.suppress(ClientError):
                return all(node.state == "active" for node in self.api.nodes.list())
            return False

        wait_until(are_active, "all nodes are active", pause_seconds=2)
        for node in self.api.nodes.list():
            if node.scheduling == "cordoned":
                self.api.nodes.uncordon(node.name)
        wait_until(lambda: not self.api.nodes.blocks(), "fleet lifts its blocks", pause_seconds=2)
        self.await_redundancy()

    def await_redundancy(self) -> None:
        def can_lose_host() -> bool:
            return json.loads(self.command("--json status", check=False) or "{}").get("can_lose_host", False)

        try:
            wait_until(can_lose_host, "fleet status says yes", pause_seconds=4)
        except AssertionError as error:
            error.add_note(self.command("status", check=False))
            raise

    def add_tiny_image(self) -> None:
        if all(image.name != "tiny" for image in self.api.images.list()):
            self.api.images.add("tiny", self.site.folder / "vmlinuz", initrd=self.site.folder / "initramfs")

    def start_guests(self) -> None:
        self.add_tiny_image()
        key = (self.site.folder / "key.pub").read_text().strip()
        for name in GUESTS:
            if self.api.instances.find(name) is None:
                self.api.instances.create(name, ssh_keys=[key], **SMALL_GUEST).wait()
        for guest in self.guests:
            guest.find()
            guest.keep_writing()

    def synced_blocks(self) -> list[int]:
        with ThreadPoolExecutor() as pool:
            return list(pool.map(lambda guest: guest.blocks.written(), self.guests))

    def concentrate_on(self, host: ContainerHost) -> None:
        """Give one host the guests, the writer, the Redis primary, the leading reconciler and the floating address."""
        self.move_writer(host)
        self.move_redis_primary(host)
        leader = "SELECT holder FROM leases WHERE name = 'reconciler'"
        if not self.sql(leader).startswith(host.name):
            with self._stopped_elsewhere(host, "sf-reconciler"):
                wait_until(lambda: self.sql(leader).startswith(host.name), f"{host.name} leads")
        with self._stopped_elsewhere(host, "keepalived-fleet"):
            wait_until(lambda: self.address_holders() == [host], f"{host.name} has the floating address")
        for guest in self.guests:
            guest.move_to(host)
        self.await_redundancy()
        assert self._writer() == host.address
        assert self._is_redis_primary(host)
        assert self.sql(leader).startswith(host.name)

    def _writer(self) -> str:
        return self.sql("SELECT DISTINCT address FROM writer_slots").partition(":")[0]

    def move_writer(self, host: ContainerHost) -> None:
        """A handover chooses the first other member of its URL."""
        if self._writer() != host.address:
            members = ",".join(f"{member.address}:3306" for member in (host, *self.others(host)))
            url = f'$(. /etc/sf/secrets/ctl; sed "s|@[^/]*|@{members}|" <<< "$FLEET_DATABASE_URL")'
            host.run(f"FLEET_DATABASE_URL={url} /opt/sf/venv/bin/fleet ctl hand-over-writer")

    def _is_redis_primary(self, host: ContainerHost) -> bool:
        question = f"{REDIS} -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME fleet"
        named = {sentinel.run(question).split()[0] for sentinel in self.hosts}
        return named == {host.address} and "connected_slaves:2" in host.run(f"{REDIS} INFO replication")

    def move_redis_primary(self, host: ContainerHost) -> None:
        if self._is_redis_primary(host):
            return
        sentinel = f"{REDIS} -p 26379 SENTINEL"
        host.run(f"{REDIS} CONFIG SET replica-priority 1")
        wait_until(lambda: "slave-priority\n1\n" in host.run(f"{sentinel} REPLICAS fleet"), "Sentinel prefers it")
        wait_until(lambda: host.run(f"{sentinel} FAILOVER fleet") == "OK", "Sentinel begins the failover")
        wait_until(lambda: self._is_redis_primary(host), f"{host.name} has the Redis primary", pause_seconds=2)
        host.run(f"{REDIS} CONFIG SET replica-priority 100; {REDIS} CONFIG REWRITE")

    @contextlib.contextmanager
    def _stopped_elsewhere(self, host: ContainerHost, unit: str) -> Iterator[None]:
        def tell_others(verb: str) -> None:
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda other: other.run(f"systemctl {verb} {unit}"), self.others(host)))

        tell_others("stop")
        try:
            yield
        finally:
            tell_others("start")
