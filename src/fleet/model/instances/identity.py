"""What makes a recreated instance the same machine, although it has a new uuid (docs/adr/0074).

The instance that replaces an adopted guest has an identity too (`ledger/takeovers.py`).
"""

from pydantic import Field

from fleet.model.body_problems import StrictModel
from fleet.model.instances.stored_request import StoredRequest


class Identity(StrictModel):
    uuid: str = Field(description="Of the first instance that was this machine; its MAC addresses follow from this")
    cloud_init_id: str = Field(description="The instance-id under which cloud-init has set its disk up")
    host_name: str = ""
    macs: dict[str, str] = Field(default_factory=dict, description="By slot, where they do not follow from `uuid`")
    renews_network: bool = Field(default=False, description="The network settings on its disk are outdated")


def first_uuid(uuid: str, request: StoredRequest) -> str:
    """Return the uuid of the first instance that was this machine."""
    identity = request.get("identity")
    return uuid if identity is None else str(identity["uuid"])


def cloud_init_id(uuid: str, request: StoredRequest) -> str:
    """Return the instance-id of a guest's seed. Only a new id makes every cloud-init renew the network at once."""
    identity = request.get("identity")
    if identity is None or identity.get("renews_network"):
        return uuid
    return str(identity["cloud_init_id"])


def earlier_cloud_init_id(request: StoredRequest) -> str | None:
    """Return the id whose first-boot steps count as done, if the seed has another id."""
    identity = request.get("identity", {})
    return str(identity["cloud_init_id"]) if identity.get("renews_network") else None
