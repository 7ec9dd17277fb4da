"""Fields and settings whose feature does not exist yet are refused, never ignored."""

from fleet.model.cluster_config import ClusterConfig
from fleet.model.errors import NotSupported
from fleet.model.request import InstanceRequest


def refuse_unsupported(body: InstanceRequest) -> None:
    if body.wait_for_capacity_seconds:
        field = "wait_for_capacity_seconds"
        errors = [{"field": field, "message": "not supported yet; leave it out"}]
        raise NotSupported(f"not supported yet: {field}", errors=errors)


def refuse_unsupported_setting(key: str, value: object) -> None:
    if key == "AUTO_SPAWN" and value is True:
        detail = f"{key} cannot have this value yet; its default is {getattr(ClusterConfig(), key.lower())}"
        raise NotSupported(detail, errors=[{"field": key, "message": "not supported yet"}])
