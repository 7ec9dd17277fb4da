"""The bounds of the storage pools in a sample. The ledger trusts what passes them."""

import ipaddress
import re
from typing import Any, Final

from fleet.model.capacity.resources import AMOUNT_MAX
from fleet.model.input_errors import shown
from fleet.model.scheduling.labels import LABEL_SYNTAX, is_label
from fleet.model.storage.pool_identity import DEVICES_PATTERN, IDENTITY_PATTERN
from fleet.model.storage.pool_setting import name_problem
from fleet.model.storage.storage_pools import METRIC, POOLS_MAX, PoolSample, pools_in

CAUSE_CHARACTERS_MAX: Final = 1000
ADDRESSES_MAX: Final = 64
FLAGS: Final = (
    "is_full",
    "is_nearly_full",
    "has_declared_total",
    "has_undeletable",
)


def pools_problem(reported: Any) -> str | None:
    """Unknown fields are no problem; the ledger does not store them."""
    if not isinstance(reported, dict) or not all(isinstance(fields, dict) for fields in reported.values()):
        return "must have an object for each pool, by name"
    if len(reported) > POOLS_MAX:
        return f"must have at most {POOLS_MAX} pools"
    pools = pools_in({METRIC: reported})
    for name, pool in pools.items():
        if problem := name_problem(name):
            return problem
        if problem := _field_problem(pool) or _sharing_problem(pool):
            return f"in the pool {shown(name)}, {problem}"
    storages = [pool.storage for pool in pools.values() if pool.storage]
    return "gives two pools the same storage" if len(set(storages)) < len(storages) else None


def _field_problem(pool: PoolSample) -> str | None:
    if type(pool.storage) is not str or (pool.storage and not is_label(pool.storage)):
        return f"storage must be empty, or {LABEL_SYNTAX}"
    if type(pool.offline) is not str or len(pool.offline) > CAUSE_CHARACTERS_MAX or not pool.offline.isprintable():
        return f"offline must be at most {CAUSE_CHARACTERS_MAX} printable characters"
    for field in ("total_gb", "free_gb", "foreign_gb"):
        figure = getattr(pool, field)
        if figure is not None and (type(figure) is not int or not 0 <= figure <= AMOUNT_MAX):
            return f"{field} must be null, or a whole number from 0 to {AMOUNT_MAX}"
    if type(pool.reservation_gb) not in {int, float} or not 0 <= pool.reservation_gb <= AMOUNT_MAX:
        return f"reservation_gb must be a number from 0 to {AMOUNT_MAX}"
    return None


def _sharing_problem(pool: PoolSample) -> str | None:
    for field, pattern in (("identity", IDENTITY_PATTERN), ("devices", DEVICES_PATTERN)):
        text = getattr(pool, field)
        if type(text) is not str or (text and not re.fullmatch(pattern, text, re.ASCII)):
            return f"{field} must be empty, or match {pattern}"
    if pool.identity and not pool.storage:
        return "an identity needs a storage"
    for flag in FLAGS:
        if type(getattr(pool, flag)) is not bool:
            return f"{flag} must be true or false"
    addresses = pool.client_addresses
    if type(addresses) not in {list, tuple} or len(addresses) > ADDRESSES_MAX or not all(map(_is_address, addresses)):
        return f"client_addresses must be a list of at most {ADDRESSES_MAX} IP addresses"
    return None


def _is_address(text: Any) -> bool:
    """Only the canonical form, so that equal addresses are equal strings."""
    try:
        return type(text) is str and "%" not in text and str(ipaddress.ip_address(text)) == text
    except ValueError:
        return False
