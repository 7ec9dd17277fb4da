"""A tenant and the admin on a rig of simulated nodes, each with a client of the API."""

from typing import Any

from fleet.ledger.records.access import namespaces
from fleet.model.request import InstanceRequest
from fleet.services.access.caller import Caller
from fleet.services.operations.creation.create import create_instance
from tests.support.api.api_client import client_for
from tests.support.rigs.sites import Outage

SHOP = "shop"
OWNER = Caller(namespace=SHOP, key="contractor")
SMALL = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}


class Tenant:
    def __init__(self, site: Outage) -> None:
        namespaces.ensure(site.db, SHOP)
        self.site = site
        self.api = client_for(site.context, lambda: OWNER)
        self.admin = client_for(site.context)

    def guest(self, name: str = "web", **fields: Any) -> str:
        """Create it without the API's checks, as an earlier release could."""
        request = InstanceRequest.model_validate({"name": name, **SMALL, **fields})
        created = create_instance(self.site.context, SHOP, request, by=OWNER.by)
        self.site.carry_out(created.operation_id)
        return created.uuid

    def show(self, uuid: str) -> dict[str, Any]:
        return self.api.get(f"/instances/{uuid}").raise_for_status().json()

    def snapshots(self) -> list[dict[str, Any]]:
        """Newest first."""
        return self.api.get("/snapshots").raise_for_status().json()["items"]

    def delete(self, uuid: str) -> list[str]:
        """Return the warnings."""
        answer = self.api.delete(f"/instances/{uuid}").raise_for_status().json()
        self.site.work()
        return answer.get("warnings", [])

    def recreate(self, snapshot_uuid: str) -> dict[str, Any]:
        answer = self.api.post("/instances/recreate", json={"snapshot": snapshot_uuid}).raise_for_status().json()
        self.site.work()
        return answer
