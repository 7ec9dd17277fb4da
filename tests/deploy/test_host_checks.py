"""The checks of the servers' values and of each host name every fault before anything is changed."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.deploy.roots import playbook

pytestmark = pytest.mark.system

AUTHORITIES = ["/etc/sf/tls/ca.pem", "/etc/pki/libvirt/ca.pem", "/etc/pki/qemu/ca.pem"]
SECRETS = ["ca.key", "libvirt-ca.key", "qemu-ca.key", "accounts.seed", "auth.secret"]


def faults(folder: Path, role: str, tasks: str, groups: dict[str, Any], given: dict[str, Any]) -> dict[str, list[str]]:
    """Run one check on every host outside the group redis, and return the lines that it refused each host with."""
    defaults = {"import_role": {"name": "sf_defaults"}}
    keep = {
        "copy": {"content": "{{ ansible_failed_result.msg }}", "dest": f"{folder}/{{{{ inventory_hostname }}}}.out"}
    }
    check = {"block": [{"import_role": {"name": role, "tasks_from": tasks}}], "rescue": [keep]}
    play = {"hosts": "all:!redis", "gather_facts": False, "tasks": [defaults, check]}
    (folder / "check.yml").write_text(yaml.safe_dump([play]))
    (folder / "hosts.yml").write_text(yaml.safe_dump({name: {"hosts": hosts} for name, hosts in groups.items()}))
    given = given | {"ansible_connection": "local", "ansible_become": False}
    done = playbook(folder / "check.yml", folder / "hosts.yml", "-e", json.dumps(given))
    assert done.returncode == 0, done.output[-4000:]
    return {path.stem: path.read_text().splitlines() for path in folder.glob("*.out")}


def test_bad_values_for_the_servers_are_reported_together(tmp_path: Path) -> None:
    seed = tmp_path / "accounts.seed"
    seed.write_text("x" * 31 + "\n")
    bad = {
        "sf_secrets_dir": str(tmp_path),
        "sf_mariadb_max_connections": 49,
        "sf_mariadb_buffer_pool_mb": "1G",
        "sf_mariadb_options": ["a"],
        "sf_mariadb_rebuild": "absent",
    }
    good = {"sf_mariadb_max_connections": "50", "sf_mariadb_options": {"a": 1}, "sf_mariadb_rebuild": "bad"}
    groups = {"mariadb": {"bad": bad, "good": good}, "redis": {"r1": {}, "r2": {}}}
    no_majority = "the group redis has two hosts; accepted is one, or three or more, because Sentinel needs a majority"

    assert faults(tmp_path, "sf_accounts", "check", groups, {}) == {
        "good": [no_majority],
        "bad": [
            "bad: sf_mariadb_max_connections is 49; accepted is a whole number from 50",
            'bad: sf_mariadb_buffer_pool_mb is "1G"; accepted is a whole number from 32',
            'bad: sf_mariadb_options is ["a"]; accepted is a mapping of server options',
            'bad: sf_mariadb_rebuild is "absent"; accepted is a host of the group mariadb',
            no_majority,
            f"{seed} has fewer than 32 characters; restore it from your backup",
        ],
    }


def test_every_reason_against_a_host_is_reported(tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    kept.mkdir()
    for name in SECRETS:
        (kept / name).touch()
    installed = ["/etc/sf/config", "auth-secret", "generated-passwords", *AUTHORITIES]
    hosts = {
        "good": {"found": installed, "sf_secrets_dir": str(kept), "sf_needs_installation": True},
        "lost": {"found": installed},
        "renewed": {"found": installed, "sf_tls_new_ca": "true", "sf_auth_secret": "given"},
        "new": {"found": [], "sf_needs_installation": True, "release": "11.9", "user": 1000},
        "tokenless": {"found": ["/etc/sf/config", "no-token", "knows-tokens"], "sf_needs_installation": True},
    }
    # These replace what the tasks read from the machine that runs the test.
    given = {
        "sf_found": {"stdout": "{{ found | join('\n') }}", "stdout_lines": "{{ found }}"},
        "ansible_facts": {
            "distribution": "Debian",
            "distribution_version": "{{ release | default('12.5') }}",
            "effective_user_id": "{{ user | default(0) }}",
            "user_id": "ann",
        },
        "sf_supported_releases": ["Debian 12", "Ubuntu 24.04"],
        "sf_manage_hypervisor": True,
        "sf_control_host": "good",
    }

    found = faults(tmp_path, "sf", "preflight", {"hypervisors": hosts, "redis": {"r1": {}}}, given)

    assert set(found) == {"lost", "renewed", "new", "tokenless"}
    [without_token] = found["tokenless"]
    assert without_token.endswith("upgrade.md#switch-to-node-tokens")
    assert [re.findall(r"secrets/(\S+) is missing", line) for line in found["lost"]] == [[name] for name in SECRETS]
    remedy = "To replace it, write the output of `openssl rand -hex 32` into it"
    assert found["renewed"] == [
        f"renewed: the secret {tmp_path}/secrets/accounts.seed is missing; restore it. {remedy}"
    ]
    assert found["new"] == [
        "new: Debian 11.9 is not supported; sf_supported_releases has Debian 12, Ubuntu 24.04",
        "new: the user ann is not root; set ansible_become: true",
        "new: this playbook needs a complete installation; run site.yml first",
        "new: a new node needs a Redis account; add the group redis to --limit",
    ]
