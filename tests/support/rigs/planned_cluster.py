"""A fleet with an API, whose tests play the reconciler and the workers."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.model.access.actor import FLEET
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.tasks import runner
from tests.support.api.api_client import ADMIN, client_for
from tests.support.rigs.operation_steps import carry_on
from tests.support.rigs.rig import Rig


class Cluster(Rig):
    """Three nodes with 96 vCPUs each."""

    def __init__(self, folder: Path, database_url: str, redis_url: str, node_count: int = 3) -> None:
        super().__init__(folder, database_url, redis_url, node_count=node_count)
        cluster_config.store(self.db, "SCHEDULER_CACHE_TIMEOUT", "0", by=FLEET)
        cluster_config.store(self.db, "NODE_METRICS_MAX_AGE_SECONDS", "900", by=FLEET)
        cluster_config.store(self.db, "AUTO_SPAWN", "true", by=FLEET)
        cluster_config.store(self.db, "SHOW_NODES_TO_TENANTS", "false", by=FLEET)
        self.context.configuration.forget()
        self.caller = ADMIN
        self.api = client_for(self.context, lambda: self.caller)
        self.lease = leases.acquire(self.db, "reconciler", "test", 600)

    def fill(self, tags: dict[str, str] | None = None, **sizes: list[int]) -> None:
        for node, cpus in ((name, size) for name in sizes for size in sizes[name]):
            created = self.accept(cpus=cpus, tags=tags or {}, placement={"node": node})
            self.carry_out(created.operation_id)
            self.pin(created.uuid, None)

    def configure(self, **settings: Any) -> None:
        config = replace(cluster_config.load(self.db), **settings)
        self.context = replace(self.context, configuration=lambda: config)

    def post(self, path: str, status: int, **body: Any) -> dict[str, Any]:
        response = self.api.post(path, json=body)
        assert response.status_code == status, response.text
        return response.json()

    def step(self, task_id: str) -> dict[str, Any]:
        runner.advance(self.context, self.lease, task_id)
        task = self.api.get(f"/tasks/{task_id}").json()
        for move in task["moves"]:
            if move["state"] == "moving":
                carry_on(self, move["operation_id"])
        WaitQueue(self.context).advance()
        assert self.differences() == []
        return task

    def finish(self, task_id: str) -> dict[str, Any]:
        return next(task for _ in range(20) if (task := self.step(task_id))["state"] != "running")
