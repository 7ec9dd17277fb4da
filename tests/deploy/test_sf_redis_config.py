"""What Redis and Sentinel find on the disk at a start, with real servers."""

import subprocess

import pytest

from tests.deploy.roots import PLAYBOOKS
from tests.servers import HOST, RedisServer, free_port

pytestmark = pytest.mark.system

ROLE = PLAYBOOKS / "roles/sf_redis"
SEEDS = {"sentinel": "sentinel monitor fleet 127.0.0.2 PORT 2", "redis": "replicaof 127.0.0.2 PORT"}
MONITOR = "sentinel monitor fleet 127.0.0.3 PORT 2\nsentinel config-epoch fleet 7\n"
REPLICA = "sentinel known-replica fleet {} PORT\n"
PEER = "sentinel known-sentinel fleet {} PORT " + "a" * 40 + "\n"


class Server(RedisServer):
    """Starts as its unit does, after the last run has left `text` in the main file."""

    def __init__(self, kind, text):
        super().__init__()
        self.kind = kind
        self.text = text

    def _command(self, port):
        settings = self.folder / "fleet.conf"
        settings.write_text(f"bind {HOST}\nport {port}\ndir {self.folder}\n")
        main = self.folder / "main.conf"
        unused_port = str(free_port())
        for file, text in {main: self.text, main.with_suffix(".conf.seed"): f"INCLUDE\n{SEEDS[self.kind]}\n"}.items():
            file.write_text(text.replace("PORT", unused_port).replace("INCLUDE", f"include {settings}"))
        subprocess.run([ROLE / "files/sf-redis-config", main], check=True)
        return [str(self.program.path), str(main), *(["--sentinel"] if self.kind == "sentinel" else [])]


@pytest.mark.parametrize(
    ("text", "primary", "replicas"),
    [
        ("", "127.0.0.2", 0),
        ("\0" * 4096, "127.0.0.2", 0),
        ("INCLUDE\nsentinel monitor fleet 127.0", "127.0.0.2", 0),
        (f"INCLUDE\n{MONITOR}{REPLICA.format('127.0.0.4')}sentinel known-re\0\0\0", "127.0.0.3", 1),
        (f"INCLUDE\n{MONITOR}{REPLICA.format('127.0.0.4') * 2}{PEER.format('127.0.0.4') * 2}", "127.0.0.3", 1),
    ],
    ids=["empty", "zeros", "cut in the primary", "cut later", "peers twice"],
)
def test_sentinel_starts_with_what_is_sound(text, primary, replicas):
    with Server("sentinel", text) as server, server.connect() as client:
        state = client.sentinel_master("fleet")
    assert (state["ip"], state["num-slaves"]) == (primary, replicas)


@pytest.mark.parametrize(
    ("text", "primary"),
    [
        ("\0" * 4096, "127.0.0.2"),
        ("INCLUDE\nappendonly yes\nreplicaof 127.0.0.3 PORT\nmaxmem\0\0", "127.0.0.3"),
        ("INCLUDE\nappendonly yes\n", None),
    ],
    ids=["zeros", "replica", "promoted"],
)
def test_redis_keeps_only_its_role(text, primary):
    with Server("redis", text) as server, server.connect() as client:
        state = client.info()
    assert (state.get("master_host"), state["aof_enabled"]) == (primary, 0)
