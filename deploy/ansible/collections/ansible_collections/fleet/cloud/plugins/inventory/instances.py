"""The inventory plugin `fleet.cloud.instances`."""

import hashlib
import json
import os
import sys
from typing import Any

from ansible import constants, template  # an old Ansible lacks its functions, and must reach the check of its version
from ansible.errors import AnsibleError, AnsibleParserError
from ansible.plugins.inventory import BaseInventoryPlugin, Cacheable, Constructable
from ansible_collections.fleet.cloud.plugins.plugin_utils import inventory_hosts
from ansible_collections.fleet.cloud.plugins.plugin_utils.connection import CONNECTION_OPTIONS, connect

from fleet.client import Client, ClientError, Instance

DOCUMENTATION = r"""
name: instances
short_description: The instances of a fleet
description:
  - Reads the instances of the key's namespace. A read-only key is enough. The file's name must end in C(fleet.yml)
    or C(fleet.yaml).
  - Each field of an instance becomes a variable, such as C(fleet_uuid), C(fleet_node) and C(fleet_tags).
    Their text is never evaluated as a template.
  - The groups are C(namespace_NAME), C(node_NAME), C(state_STATE), C(tag_KEY) and C(tag_KEY_VALUE). In them, an
    underscore replaces each character that is no letter or digit.
  - C(ansible_host) is the forwarded SSH port's address, with C(ansible_port), or else the guest's first address.
    An automatic one comes first, then IPv4. It is not set while fleet knows neither.
  - O(api_url), O(api_namespace) and O(api_key) may be templates, for example with a lookup.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, ansible.builtin.constructed, ansible.builtin.inventory_cache]
options:
  plugin:
    description: Selects this plugin.
    type: str
    required: true
    choices: [fleet.cloud.instances]
  namespaces:
    description: The instances of these namespaces, instead of those of the key's own.
    type: list
    elements: str
    default: []
  all_namespaces:
    description: The instances of every namespace that the key sees. Tenants choose their tags, and so their groups.
    type: bool
    default: false
  tags:
    description: Only the instances that have all these tags. Write each as C(key) or C(key=value).
    type: list
    elements: str
    default: []
  states:
    description: Only the instances in one of these states.
    type: list
    elements: str
    choices: [pending, creating, running, paused, sleeping, stopped, deleting, error, lost]
    default: []
  filters:
    description: Only the instances for which all these Jinja conditions hold.
    type: list
    elements: str
    default: []
  hostname:
    description:
      - A Jinja expression for a host's name. The default is C(NAME) in the key's namespace, else C(NAME.NAMESPACE).
      - A name that is not unique, or is that of a group or C(localhost), gets C(_) and the start of the uuid.
    type: str
  jump:
    description:
      - When SSH goes through the instance's node. It then sets C(ansible_ssh_common_args).
      - V(auto) does so for a forwarded port, unless the API is on this machine's loopback, as with C(fleet run).
      - V(always) suits a NAT network, and an API behind a tunnel.
    type: str
    choices: [auto, always, never]
    default: auto
  jump_host:
    description: A Jinja expression for the node's SSH destination, in the form C([user@]host[:port]).
    type: str
    default: fleet_node
"""

EXAMPLES = r"""
---
# fleet.yml. The URL and the key come from FLEET_URL and FLEET_KEY_FILE.
plugin: fleet.cloud.instances
compose:
  ansible_user: "'root'"

---
# shop.fleet.yml
plugin: fleet.cloud.instances
api_url: https://control-1:13000
api_namespace: shop
api_key_file: ~/shop-inventory.key
ca_file: ~/.config/fleet/ca.pem
states: [running]
tags: [env=production]
filters:
  - fleet_memory_mb >= 1024
jump_host: "'ops@' ~ fleet_node ~ '.example.org'"
groups:
  large: fleet_cpus >= 8
keyed_groups:
  - key: fleet_image
    prefix: image
cache: true
cache_plugin: ansible.builtin.jsonfile
cache_connection: ~/.cache/fleet-inventory
cache_timeout: 60
"""


class InventoryModule(BaseInventoryPlugin, Constructable, Cacheable):  # type: ignore[misc]  # Ansible ships no types
    NAME = "fleet.cloud.instances"

    def verify_file(self, path: str) -> bool:
        return path.endswith(("fleet.yml", "fleet.yaml")) and bool(super().verify_file(path))

    def parse(self, inventory: Any, loader: Any, path: str, cache: bool = True) -> None:  # noqa: FBT001, FBT002 - Ansible's
        super().parse(inventory, loader, path, cache)
        try:
            self._read_config_data(path)
            self._populate(path, may_read_cache=cache)
        except Exception as error:  # noqa: BLE001 - Ansible would catch them all too
            self._report(path, error)

    def set_options(self, task_keys: Any = None, var_options: Any = None, direct: Any = None) -> None:
        super().set_options(task_keys, var_options, _without_origins(direct))

    def _report(self, path: str, error: Exception) -> None:
        """Warn or stop, as Ansible is set to do for a source that it cannot read.

        After an exception, it would try the file as an INI file, and quote its first line or make a host's name of it.
        That line may hold a key.
        """
        help_text = getattr(error, "_help_text", None)  # Ansible's own errors keep the valid values there
        message = str(ClientError(f"the inventory {path} cannot be read: {error}", *filter(None, [help_text])))
        if constants.INVENTORY_ANY_UNPARSED_IS_FAILED or constants.INVENTORY_UNPARSED_IS_FAILED:
            self.display.error(message)
            sys.exit(1)
        self.display.warning(message)

    def _populate(self, path: str, *, may_read_cache: bool) -> None:
        with connect(self._connection_options(), os.environ) as client:
            documents = self._documents(client, path, may_read_cache=may_read_cache)
        instances = [Instance.of(document) for document in documents]
        instances = [instance for instance in instances if self._is_selected(instance)]
        names = self._names(instances, client.namespace)
        # Ansible would take a host for a group of the same name, so all variables are set before a group is added.
        for instance in instances:
            self._add_host(names[instance.uuid], instance, client.url)
        for instance in instances:
            self._add_to_groups(names[instance.uuid], instance)

    def _connection_options(self) -> dict[str, Any]:
        self.templar.available_variables = self._vars
        return {name: self.templar.template(self.get_option(name)) for name in CONNECTION_OPTIONS}

    def _namespaces(self, own_namespace: str) -> list[str | None]:
        """None stands for all."""
        named = self.get_option("namespaces")
        if not self.get_option("all_namespaces"):
            return list(dict.fromkeys(named or [own_namespace]))
        if named:
            raise AnsibleParserError("namespaces and all_namespaces exclude each other; keep one of them")
        return [None]

    def _documents(self, client: Client, path: str, *, may_read_cache: bool) -> list[dict[str, Any]]:
        namespaces = self._namespaces(client.namespace)
        tags = self.get_option("tags")
        # The environment can point the same file at another cluster.
        source = json.dumps([client.urls, client.namespace, namespaces, tags])
        cache_key = f"{self.get_cache_key(path)}_{hashlib.sha256(source.encode()).hexdigest()[:12]}"
        uses_cache = self.get_option("cache")
        documents: list[dict[str, Any]] | None = self.cache.get(cache_key) if uses_cache and may_read_cache else None
        if documents is None:
            documents = []
            for namespace in namespaces:
                documents += client.iterate("/instances", namespace=namespace, tag=tags)
            if uses_cache:
                self.cache[cache_key] = documents
        return documents

    def _is_selected(self, instance: Instance) -> bool:
        states = self.get_option("states")
        if states and instance.state not in states:
            return False
        self.templar.available_variables = _variables(instance)
        try:
            return all(map(self.templar.evaluate_conditional, self.get_option("filters")))
        except AnsibleError as error:
            if self.get_option("strict"):
                raise AnsibleParserError(f"filters failed for instance {instance.name}") from error
            return False

    def _names(self, instances: list[Instance], own_namespace: str) -> dict[str, str]:
        names = {}
        for instance in instances:
            chosen = self._evaluated("hostname", instance)
            names[instance.uuid] = chosen or inventory_hosts.default_name(instance, own_namespace)
        groups = {*self.inventory.groups, *self.get_option("groups")}
        for instance in instances:
            groups.update(inventory_hosts.groups_of(instance))
        is_own = {instance.uuid: instance.namespace == own_namespace for instance in instances}

        def is_taken(name: str, uuid: str) -> bool:
            """An earlier source may add variables to an instance of the key's own namespace, but not to a tenant's."""
            earlier = self.inventory.hosts.get(name)
            if earlier is None:
                return name in groups
            return bool(earlier.vars.get("fleet_uuid", uuid if is_own[uuid] else None) != uuid)

        return inventory_hosts.unique_names(names, is_taken)

    def _evaluated(self, option: str, instance: Instance) -> str | None:
        expression = self.get_option(option)
        if not expression:
            return None
        try:
            return str(self._compose(expression, _variables(instance)) or "")
        except AnsibleError as error:
            if self.get_option("strict"):
                raise AnsibleParserError(f"{option} failed for instance {instance.name}") from error
            return None

    def _add_host(self, name: str, instance: Instance, api_url: str) -> None:
        variables = _variables(instance) | inventory_hosts.ssh_variables(instance)
        address = variables.get("ansible_host")
        jump = self.get_option("jump")
        if address and (jump == "always" or (jump == "auto" and inventory_hosts.needs_jump(address, api_url))):
            jump_host = self._evaluated("jump_host", instance) or instance.node
            variables |= inventory_hosts.jump_variables(instance, str(jump_host))
        self.inventory.add_host(name)
        for variable, value in variables.items():
            self.inventory.set_variable(name, variable, value)
        self._set_composite_vars(self.get_option("compose"), variables, name, strict=self.get_option("strict"))

    def _add_to_groups(self, name: str, instance: Instance) -> None:
        for group in inventory_hosts.groups_of(instance):
            self.inventory.add_host(name, self.inventory.add_group(group))
        strict = self.get_option("strict")
        self._add_host_to_composed_groups(self.get_option("groups"), {}, name, strict=strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), {}, name, strict=strict)


def _without_origins(value: Any) -> Any:
    """Return a copy that does not know its place in the file.

    In a warning about a value, Ansible quotes the lines up to that place, and one of them may hold a key.
    """
    if isinstance(value, dict):
        return {_without_origins(name): _without_origins(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_without_origins(item) for item in value]
    if isinstance(value, str):
        text = "".join(value)
        return template.trust_as_template(text) if template.is_trusted_as_template(value) else text
    return value


def _variables(instance: Instance) -> dict[str, Any]:
    return {f"fleet_{name}": value for name, value in instance.raw.items()}
