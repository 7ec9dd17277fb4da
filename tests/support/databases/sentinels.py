"""Real Redis servers and sentinels, as on three hosts with loopback addresses of their own."""

from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

from fleet.queue import redundancy
from fleet.queue.connection import connect
from tests.servers import HOST, RedisServer, wait_until

HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")


class Sentinel(RedisServer):
    def _command(self, port):
        config = self.folder / "sentinel.conf"
        config.write_text("\n".join([f"bind {HOST}", f"port {port}", f"dir {self.folder}", *self.options, ""]))
        return [str(self.program.path), str(config), "--sentinel"]


@contextmanager
def three_redis_hosts(*replica_options):
    """The first host has the primary."""
    with ExitStack() as stack:
        primary = stack.enter_context(
            RedisServer(options=["--bind", HOST, HOSTS[0], "--repl-diskless-sync-delay", "0"])
        )
        servers = [primary]
        for host in HOSTS[1:]:
            options = ["--bind", HOST, host, "--replica-announce-ip", host, "--replicaof", HOSTS[0], str(primary.port)]
            servers.append(stack.enter_context(RedisServer(options=[*options, *replica_options])))
            with servers[-1].connect() as replica:
                wait_until(lambda: replica.info()["master_link_status"] == "up", seconds=60, what="it follows")
        watch = [
            f"sentinel monitor sf {HOSTS[0]} {primary.port} 2",
            "sentinel down-after-milliseconds sf 3000",
            "sentinel failover-timeout sf 10000",
        ]
        sentinels = [stack.enter_context(Sentinel(options=[f"bind {HOST} {host}", *watch])) for host in HOSTS]
        for sentinel in sentinels:
            with sentinel.connect() as client:
                wait_until(lambda: client.sentinel_master("sf")["num-other-sentinels"] == 2, seconds=60, what="peers")
        listed = ",".join(f"{host}:{sentinel.port}" for host, sentinel in zip(HOSTS, sentinels, strict=True))
        yield SimpleNamespace(url=f"redis+sentinel://{listed}/sf/0", servers=servers, sentinels=sentinels)


def why_redis_stops(url, host):
    with connect(url) as client:
        return redundancy.why_stops_without(redundancy.read(client), host)
