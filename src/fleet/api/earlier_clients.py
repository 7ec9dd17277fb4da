"""compat(0.4.0): what the clients of earlier releases mean by their requests."""

from typing import Final

from fleet.model.lifecycle import RestartPolicy
from fleet.model.request import InstanceRequest

# Later clients add a comment to theirs (`client/transport.py`).
USER_AGENTS: Final = frozenset({"fleet/0.2.0", "fleet/0.3.0", "fleet/0.4.0"})


def with_implied_restart(request: InstanceRequest, user_agent: str) -> InstanceRequest:
    """Their Terraform provider plans `restart = "no"`, and leaves it out, so `DEFAULT_RESTART` must not apply.

    All clients of a release have the same user agent, but the provider always sets `unique_name`.
    """
    if user_agent not in USER_AGENTS or not request.unique_name or "restart" in request.model_fields_set:
        return request
    return request.model_copy(update={"restart": RestartPolicy.NO})
