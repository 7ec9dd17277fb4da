"""Garage, a real S3 server, on the controller of a site. Its data outlives the site."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.deploy.images import run
from tests.deploy.site import wait_until
from tests.provision import GARAGE, required

REPOSITORY = "s3:http://192.0.2.1:3900/fleet"
CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "GK" + "1" * 24,
    "AWS_SECRET_ACCESS_KEY": "2" * 64,
    "AWS_DEFAULT_REGION": "elsewhere",
}
SETTINGS = """
metadata_dir = "{folder}/meta"
data_dir = "{folder}/data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:3901"
rpc_public_addr = "127.0.0.1:3901"
rpc_secret = "{secret}"

[s3_api]
s3_region = "elsewhere"
api_bind_addr = "192.0.2.1:3900"
"""


@contextlib.contextmanager
def s3_server(folder: Path) -> Iterator[None]:
    """Use it inside the site's network. A new folder gets the bucket and the key."""
    is_new = not folder.exists()
    folder.mkdir(exist_ok=True)
    (folder / "garage.toml").write_text(SETTINGS.format(folder=folder, secret="3" * 64))
    garage = (required(GARAGE).path, "--config", folder / "garage.toml")
    with (folder / "log").open("a") as log, subprocess.Popen([*garage, "server"], stdout=log, stderr=log) as server:
        try:
            wait_until(lambda: run(*garage, "status", check=False), "Garage answers", 120)
            if is_new:
                node_id = run(*garage, "node", "id", "--quiet").partition("@")[0]
                key_id = CREDENTIALS["AWS_ACCESS_KEY_ID"]
                run(*garage, "layout", "assign", "--zone=elsewhere", "--capacity=10G", node_id)
                run(*garage, "layout", "apply", "--version=1")
                run(*garage, "bucket", "create", "fleet")
                run(*garage, "key", "import", "--yes", key_id, CREDENTIALS["AWS_SECRET_ACCESS_KEY"])
                run(*garage, "bucket", "allow", "--read", "--write", "--key", key_id, "fleet")
            yield
        finally:
            server.terminate()
