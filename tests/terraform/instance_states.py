"""Configurations and states of a `fleet_instance`, for plans without an API."""

from fleet.terraform.connection import Connection
from fleet.terraform.instance import InstanceResource
from fleet.terraform.resource import applied

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
INSTANCE = InstanceResource(Connection({}))
INSTANCE.connection.has_refreshed = True


def config(**given):
    unset = dict.fromkeys(attribute.name for attribute in INSTANCE.get_schema().attributes)
    return unset | {"name": "web", "cpus": 2, "memory_mb": 512} | given


def stored(**given):
    chosen = {"id": "uuid", "node": "n1", "addresses": ["192.0.2.5"], "disk_gb": 10, "image": "", "namespace": "system"}
    return applied(INSTANCE.plan_create(config(**given)).state, chosen)
