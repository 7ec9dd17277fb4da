"""The session with a typed collection for each kind of object."""

# ruff: noqa: PLC0415  # a command uses one collection or none, and their records take long to import

from typing import TYPE_CHECKING, Any

from fleet.client.session import Session

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Unpack

    from fleet.client.events import AuditSearch
    from fleet.client.grants import Grants, IdentityProviders
    from fleet.client.images import Images
    from fleet.client.instances import Instances, Operations
    from fleet.client.leftovers import Leftovers
    from fleet.client.maintenance import Maintenances
    from fleet.client.namespaces import Claims, Keys, Namespaces
    from fleet.client.networks import Networks
    from fleet.client.nodes import Nodes, Tasks
    from fleet.client.quotas import Quotas
    from fleet.client.records import AuditEvent, Permissions, Status
    from fleet.client.snapshot_policies import SnapshotPolicies
    from fleet.client.snapshots import Snapshots


class Client(Session):
    """A connection to one cluster, as one namespace. Threads may share it.

    with Client.from_env() as client:
        web = client.instances.create("web", cpus=2, memory_mb=2048, image="debian").wait()

    `request` reaches the routes that have no method.
    """

    @property
    def instances(self) -> "Instances":
        from fleet.client.instances import Instances

        return Instances(self)

    @property
    def operations(self) -> "Operations":
        from fleet.client.instances import Operations

        return Operations(self)

    @property
    def images(self) -> "Images":
        from fleet.client.images import Images

        return Images(self)

    @property
    def snapshots(self) -> "Snapshots":
        from fleet.client.snapshots import Snapshots

        return Snapshots(self)

    @property
    def snapshot_policies(self) -> "SnapshotPolicies":
        from fleet.client.snapshot_policies import SnapshotPolicies

        return SnapshotPolicies(self)

    @property
    def networks(self) -> "Networks":
        from fleet.client.networks import Networks

        return Networks(self)

    @property
    def leftovers(self) -> "Leftovers":
        from fleet.client.leftovers import Leftovers

        return Leftovers(self)

    @property
    def nodes(self) -> "Nodes":
        from fleet.client.nodes import Nodes

        return Nodes(self)

    @property
    def tasks(self) -> "Tasks":
        from fleet.client.nodes import Tasks

        return Tasks(self)

    @property
    def maintenance(self) -> "Maintenances":
        from fleet.client.maintenance import Maintenances

        return Maintenances(self)

    @property
    def namespaces(self) -> "Namespaces":
        from fleet.client.namespaces import Namespaces

        return Namespaces(self)

    @property
    def keys(self) -> "Keys":
        from fleet.client.namespaces import Keys

        return Keys(self)

    @property
    def identity_provider(self) -> "IdentityProviders":
        from fleet.client.grants import IdentityProviders

        return IdentityProviders(self)

    @property
    def grants(self) -> "Grants":
        from fleet.client.grants import Grants

        return Grants(self)

    @property
    def quotas(self) -> "Quotas":
        from fleet.client.quotas import Quotas

        return Quotas(self)

    @property
    def claims(self) -> "Claims":
        from fleet.client.namespaces import Claims

        return Claims(self)

    def permissions(self) -> "Permissions":
        """Return what this client may do. Its namespace does not tell: an operator of `system` is no admin."""
        from fleet.client.records import Permissions

        return Permissions.of(self.get("/auth/permissions"))

    def status(self) -> "Status":
        """Return the conditions, and whether the fleet could lose any one host now. Admin only."""
        from fleet.client.records import Status

        return Status.of(self.get("/status"))

    def audit(self, name: str | None = None, **search: "Unpack[AuditSearch]") -> "Iterator[AuditEvent]":
        """Yield the audit log, newest first. `name` is that of any object, also a deleted one. Admin only."""
        from fleet.client.events import audit_events

        return audit_events(self, name, search)

    def mute(self, condition_id: str, seconds: int) -> None:
        """Send no message about a condition for that long; 0 ends the mute. Admin only."""
        self.request("POST", "/notifications/mute", {"condition": condition_id, "seconds": seconds})

    def new_disks_pool(self) -> str:
        """Return the pool of new disks that name none. If no node has that pool, return `default`."""
        listed = self.get("/storage-pools")["items"]
        return next((pool["name"] for pool in listed if pool["gets_new_disks"]), "default")

    def storage_pools(self) -> list[str]:
        """Return the names of the pools that a disk can be in."""
        return [pool["name"] for pool in self.get("/storage-pools")["items"]]

    def get_cluster_resources(self) -> dict[str, Any]:
        """Return the free capacity in `total` and `per_node`. Admin only.

        The result is plain JSON, because scripts that were written for Shaken Fist index it.
        """
        resources: dict[str, Any] = self.get("/admin/resources")
        return resources
