"""The store of snapshots on s1. A container host cannot count on an NFS client, so h1 and h2 each run an API for it.

They take c1's unit and secrets. c1's API serves on, but has no store, so a request that needed one there would fail.
"""

import contextlib
import shutil
from collections.abc import Iterator

from tests.lab import store_router
from tests.lab.lab import Lab
from tests.lab.stages import NFS_MOUNT

LOCAL_STORE = "/var/lib/sf/snapshots"
MOUNTED_STORE = f"{NFS_MOUNT}/snapshots"
SERVED_STORE = "/srv/nfs-1/snapshots"
ROUTER_LOG = "/run/store-router.log"
DROP_INS = "/etc/systemd/system/sf-api.service.d"
API_FILES = f"/etc/systemd/system/sf-api.service {DROP_INS} /etc/sf/secrets/sf-api /var/lib/sf/admin.key"

# With c1's name, the API finds the admin's key registered already.
START_WITH_STORE = f"""
sed -i 's|{LOCAL_STORE}|{MOUNTED_STORE}|' {DROP_INS}/10-paths.conf
cat >{DROP_INS}/90-lab.conf <<END
[Service]
TimeoutStartSec=600
WatchdogSec=180
Environment=FLEET_NODE_NAME=c1 FLEET_API_HOST=0.0.0.0 FLEET_API_PORT={store_router.INNER_PORT} FLEET_API_WORKERS=1
Environment=FLEET_SNAPSHOTS_PATH={MOUNTED_STORE}
END
systemctl daemon-reload
systemctl start --no-block sf-api
"""
RESTART_WITHOUT_STORE = f"""
cat >{DROP_INS}/90-lab.conf <<END
[Service]
Environment=FLEET_API_HOST=127.0.0.1 FLEET_API_PORT={store_router.INNER_PORT}
Environment=FLEET_API_TLS_CERT_FILE= FLEET_API_TLS_KEY_FILE= FLEET_SNAPSHOTS_PATH=/nonexistent/snapshots
END
systemctl daemon-reload
systemctl restart sf-api
systemd-run --unit=store-router --collect --property=StandardOutput=truncate:{ROUTER_LOG} \
    --property=StandardError=journal python3 /root/store_router.py h1 h2
"""
RESTART_AS_BEFORE = f"""
systemctl stop store-router || true
rm -f {DROP_INS}/90-lab.conf
systemctl daemon-reload
systemctl restart sf-api
"""


@contextlib.contextmanager
def store_on_nfs(lab: Lab) -> Iterator[None]:
    """The store moves there and back, because a stopped API's marker is required for three more minutes."""
    with contextlib.ExitStack() as undo:
        undo.callback(lab.wait_for_nodes)
        undo.callback(lab.control.run, RESTART_AS_BEFORE)
        shutil.copy(store_router.__file__, lab.control.path("/root"))
        lab.control.run(RESTART_WITHOUT_STORE)

        lab.server.run(f"mkdir {SERVED_STORE}")
        undo.callback(lab.server.run, f"rm -r {SERVED_STORE}")
        _pipe(lab, f"ssh c1 tar -C {LOCAL_STORE} --numeric-owner -c . | ssh s1 tar -C {SERVED_STORE} -x")
        undo.callback(_pipe, lab, f"ssh s1 tar -C {SERVED_STORE} --numeric-owner -c . | ssh c1 tar -C {LOCAL_STORE} -x")

        for machine in lab.hypervisors.values():
            undo.callback(machine.run, f"systemctl stop sf-api; rm -r {API_FILES}; systemctl daemon-reload")
            _pipe(lab, f"ssh c1 tar -P -c {API_FILES} | ssh {machine.name} tar -P -x")
            machine.run(START_WITH_STORE)
        for machine in lab.hypervisors.values():
            machine.run("systemctl start sf-api")  # waits for the start
        lab.wait_for_nodes()
        yield


def hosts_that_served(lab: Lab, path_part: str) -> set[str]:
    """Return the hosts that have answered a request with success whose path contains this text."""
    requests = [line.split() for line in lab.control.path(ROUTER_LOG).read_text().splitlines()]
    return {host for host, status, path in requests if status.startswith("2") and path_part in path}


def _pipe(lab: Lab, pipeline: str) -> None:
    lab.site.run("bash", "-o", "pipefail", "-c", pipeline)
