"""The API client of the replay, the demo and the claim exercise."""

import time
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

from fleet.cli.outcome import Unexpected
from fleet.client import Client
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS


class AdminClient(Client):
    def poll(self, failure: str, seconds: float, interval: float = 0.1) -> Iterator[None]:
        """Yield once per interval. Raises `Unexpected` if the caller has not left the loop after `seconds`."""
        deadline = time.monotonic() + seconds
        yield
        while time.monotonic() < deadline:
            self.sleep(interval)
            yield
        raise Unexpected(f"after {seconds:g} s, {failure}")

    def capacity(self) -> tuple[dict[str, int], dict[str, int | None]]:
        """Return the cluster's committed amounts, with claims, and its limits."""
        row = self.get("/admin/cluster-capacity")
        parts = ("claimed", "unclaimed_used", "overage")
        used = {name: sum(row[f"{part}_{name}"] for part in parts) for name in CLUSTER_DIMENSIONS}
        return used, {name: row[f"total_{name}"] for name in CLUSTER_DIMENSIONS}

    def ledger_differences(self) -> list[Any]:
        return list(self.request("POST", "/admin/ledger/verify")["differences"])

    def delete_instance(self, uuid: str, seconds: float) -> int:
        """Request a delete, retrying while a running create causes a conflict. Return the number of retries."""
        retries = 0
        for _ in self.poll(f"the delete of instance {uuid} still conflicts", seconds, 0.25):
            answer = self.send("DELETE", f"/instances/{uuid}")
            if answer.status != HTTPStatus.CONFLICT:
                break
            retries += 1
        if not answer.ok:
            raise Unexpected(f"delete of instance {uuid}: {answer.sentence()}")
        return retries

    def await_deleted(self, uuid: str, seconds: float) -> None:
        for _ in self.poll(f"instance {uuid} is not deleted; is its sf-worker running?", seconds):
            answer = self.send("GET", f"/instances/{uuid}")
            if answer.status == HTTPStatus.NOT_FOUND or (answer.ok and answer.body["state"] == "deleted"):
                return
