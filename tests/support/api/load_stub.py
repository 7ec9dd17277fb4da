"""A client for the load driver that needs no service."""

from fleet.client import Response
from fleet.loadtest.client import AdminClient
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS

CAPACITY = {f"{part}_{name}": 30 for part in ("claimed", "unclaimed_used", "overage") for name in CLUSTER_DIMENSIONS}
BODIES = {
    "/admin/cluster-capacity": CAPACITY | {"total_cpus": 100, "total_memory_mb": 900, "total_disk_gb": None},
    "/admin/resources": {"per_node": {}},
    "/admin/ledger/verify": {"differences": []},
    "/auth/namespaces": {},
}


class StubClient(AdminClient):
    """Answers from `bodies`, else with an empty list or a default body, else by `handler`."""

    def __init__(self, handler, bodies=None):
        super().__init__("http://stub.invalid", key="key")
        self._handler, self._bodies = handler, BODIES | (bodies or {})

    def get_all(self, path):
        return self._bodies.get(path, [])

    def send(self, method, path, body=None, *, idempotency_key=None, timeout=None):
        if path in self._bodies:
            return Response(200, self._bodies[path], 0.0)
        return self._handler(method, path, body, key=idempotency_key or "")
