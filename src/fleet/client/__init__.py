"""The Python client of fleet's API. See docs/reference/python.md. It imports nothing of the server."""

from importlib import import_module
from typing import TYPE_CHECKING

from fleet.client.errors import (
    AddressTaken,
    AmbiguousName,
    ApiError,
    ClaimExceeded,
    ClientError,
    Conflict,
    ConstraintsBroken,
    Forbidden,
    InstanceProtected,
    InvalidArgument,
    InvalidRequest,
    MissingKey,
    NameTaken,
    NotFound,
    OutOfCapacity,
    RateLimited,
    Remedy,
    ServerError,
    Unauthenticated,
    Unavailable,
    UnexpectedResponse,
    Unplaceable,
    Unreachable,
    UntrustedCertificate,
    WaitError,
    WaitFailed,
    WaitTimeout,
)
from fleet.client.response import Response

if TYPE_CHECKING:
    from fleet.client.client import Client
    from fleet.client.instances import Accepted, DiskChange, InstanceChanges, InstanceFields
    from fleet.client.records import (
        Block,
        Claim,
        ConsoleText,
        DataDisk,
        DiskMove,
        Event,
        Explanation,
        Image,
        Instance,
        Key,
        Leftover,
        LeftoverList,
        LoadHistory,
        Maintenance,
        MaintenanceNode,
        Move,
        Namespace,
        NewKey,
        Node,
        Operation,
        PurgedLeftover,
        Snapshot,
        SnapshotDisk,
        Task,
        Top,
        UpdatedInstance,
    )
else:

    def __getattr__(name: str) -> object:
        """Import these on first use. Tab completion needs only the errors, and pays for each import."""
        for module in ("records", "instances", "client") if name in __all__ else ():
            names = vars(import_module(f"{__name__}.{module}"))
            if name in names:
                return names[name]
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = [
    "Accepted",
    "AddressTaken",
    "AmbiguousName",
    "ApiError",
    "Block",
    "Claim",
    "ClaimExceeded",
    "Client",
    "ClientError",
    "Conflict",
    "ConsoleText",
    "ConstraintsBroken",
    "DataDisk",
    "DiskChange",
    "DiskMove",
    "Event",
    "Explanation",
    "Forbidden",
    "Image",
    "Instance",
    "InstanceChanges",
    "InstanceFields",
    "InstanceProtected",
    "InvalidArgument",
    "InvalidRequest",
    "Key",
    "Leftover",
    "LeftoverList",
    "LoadHistory",
    "Maintenance",
    "MaintenanceNode",
    "MissingKey",
    "Move",
    "NameTaken",
    "Namespace",
    "NewKey",
    "Node",
    "NotFound",
    "Operation",
    "OutOfCapacity",
    "PurgedLeftover",
    "RateLimited",
    "Remedy",
    "Response",
    "ServerError",
    "Snapshot",
    "SnapshotDisk",
    "Task",
    "Top",
    "Unauthenticated",
    "Unavailable",
    "UnexpectedResponse",
    "Unplaceable",
    "Unreachable",
    "UntrustedCertificate",
    "UpdatedInstance",
    "WaitError",
    "WaitFailed",
    "WaitTimeout",
]
