"""Which address of an instance the inventory chooses."""

from pathlib import Path
from runpy import run_path

from fleet.client import Instance

PLUGINS = Path(__file__).parents[2] / "deploy/ansible/collections/ansible_collections/fleet/cloud/plugins"


def test_automatic_ipv6_address_comes_before_a_reported_ipv4_one():
    ssh_variables = run_path(str(PLUGINS / "plugin_utils/inventory_hosts.py"))["ssh_variables"]
    interface = {"automatic": True, "addresses": ["2001:db8::10/64"]}
    instance = Instance.of({"ports": {}, "addresses": ["172.17.0.1"], "interfaces": [interface]})

    assert ssh_variables(instance) == {"ansible_host": "2001:db8::10"}
