"""The values that tab completion offers. Each Tab press starts a process, so each function has its own imports."""

from contextlib import suppress
from typing import Any, Final

TIMEOUT_SECONDS: Final = 2
ITEMS_MAX: Final = 1000
NAMESPACED: Final = frozenset({"/instances", "/snapshots"})


def names(path: str, incomplete: str, **access: Any) -> list[str]:
    """Return the names in a list of the API. `access` goes to `Session.from_env`.

    A failure gives no names: a message would garble the line that the user is typing.
    """
    from fleet.client import ClientError
    from fleet.client.session import Session

    with (
        suppress(ClientError),
        Session.from_env(cache_token=True, timeout=TIMEOUT_SECONDS, retries=False, **access) as session,
    ):
        found = set()
        for item in session.iterate(path, limit=ITEMS_MAX):
            is_qualified = path in NAMESPACED and ("/" in incomplete or item["namespace"] != session.namespace)
            found.add(f"{item['namespace']}/{item['name']}" if is_qualified else item["name"])
        return sorted(found)
    return []


def instance_states() -> list[str]:
    from fleet.model.lifecycle import PAUSED, SLEEPING, InstanceState

    return [*InstanceState, SLEEPING, PAUSED]


def strategies() -> list[str]:
    """List the strategies that are installed on this machine, without importing them."""
    import pkgutil
    from importlib.metadata import entry_points

    from fleet.placement import strategies as package

    modules = pkgutil.iter_modules(package.__path__)
    built_in = [module.name.replace("_", "-") for module in modules if not module.name.startswith("_")]
    return sorted({*built_in, *entry_points(group="fleet.strategies").names})
