"""The body of a fork request."""

from __future__ import annotations

from fleet.model.request import InstanceRequest


def body(**more: object) -> InstanceRequest:
    return InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **more})
