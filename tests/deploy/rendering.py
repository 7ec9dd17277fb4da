"""Runs the part of the playbooks that checks an inventory and writes each host's configuration."""

import json
from pathlib import Path
from typing import Any

import yaml

from tests.deploy.roots import PLAYBOOKS, playbook

NEEDED = {"sf_database_url": "sqlite:////var/lib/sf/fleet.db", "sf_redis_url": "redis://127.0.0.1:6379/0"}

RENDER = f"""
- name: Write the configuration of each host into a folder
  hosts: all
  gather_facts: false
  tasks:
    - name: Check the values
      ansible.builtin.import_role: {{name: sf, tasks_from: check}}
    - name: Give the formulas a machine to compute with
      ansible.builtin.set_fact: {{memtotal_mb: "{{{{ machine_memory_mb }}}}", cacheable: true}}
    - name: Write the file
      ansible.builtin.template:
        src: {PLAYBOOKS}/roles/sf/templates/config.j2
        dest: "{{{{ folder }}}}/{{{{ inventory_hostname }}}}"
        mode: "0600"
"""


def inventory(folder: Path, cases: list[dict[str, Any]], groups: list[str] | None = None, **connection: str) -> Path:
    hosts = {f"host-{number}": NEEDED | case | connection for number, case in enumerate(cases)}
    path = folder / "hosts.yml"
    children = {group: {"hosts": hosts} for group in groups or ["hypervisors"]}
    path.write_text(yaml.safe_dump({"all": {"children": children}}))
    return path


def add_control_host(path: Path) -> None:
    """The check of the values requires one."""
    content = yaml.safe_load(path.read_text())
    content["all"]["children"].setdefault("control", {"hosts": {"control-0": NEEDED | {"ansible_connection": "local"}}})
    path.write_text(yaml.safe_dump(content))


def render(
    folder: Path, wheel: Path, cases: list[dict[str, Any]], memory_mb: int = 16384, groups: list[str] | None = None
) -> list[Path]:
    """The configuration that each case gets."""
    (folder / "render.yml").write_text(RENDER)
    (folder / "out").mkdir()
    hosts = inventory(folder, cases, groups, ansible_connection="local")
    add_control_host(hosts)
    values = {"sf_fleet_wheel": str(wheel), "folder": str(folder / "out"), "machine_memory_mb": memory_mb}
    done = playbook(folder / "render.yml", hosts, "-e", json.dumps(values))
    assert done.returncode == 0, done.output[-4000:]
    return [folder / "out" / f"host-{number}" for number in range(len(cases))]
