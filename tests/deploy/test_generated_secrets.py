"""The secrets that a roll-out generates for `sf-api`."""

import json
import stat
from pathlib import Path

import pytest
import yaml

from tests.deploy.rendering import inventory
from tests.deploy.roots import PLAYBOOKS, playbook

pytestmark = pytest.mark.system

ADVICE = "If Prometheus scrapes this fleet"


def generate(folder: Path, **variables: object) -> str:
    """Write the secrets of an installed control host to the file `sf-api`, and return the run's output."""
    template = str(PLAYBOOKS / "roles/sf/templates/secrets.j2")
    write = {"ansible.builtin.template": {"src": template, "dest": f"{folder}/sf-api"}, "loop": ["sf-api"]}
    tasks = [{"ansible.builtin.import_role": {"name": "sf", "tasks_from": "generate"}}, write]
    play = {"hosts": "all", "gather_facts": False, "roles": ["sf_defaults"], "tasks": tasks}
    (folder / "play.yml").write_text(yaml.safe_dump([play]))
    hosts = inventory(folder, [{}], ["control"], ansible_connection="local")
    given = {
        "sf_control_host": "host-0",
        "sf_found": {"stdout_lines": ["/etc/sf/config"]},
        "sf_secrets_dir": f"{folder}/secrets",
        **variables,
    }
    done = playbook(folder / "play.yml", hosts, "-e", json.dumps(given))
    assert done.returncode == 0, done.output[-4000:]
    return done.output


def test_token_of_the_metrics_lasts_until_a_rotation(tmp_path: Path) -> None:
    file = tmp_path / "secrets/metrics.token"

    output = generate(tmp_path)

    token = file.read_text().strip()
    assert f"FLEET_METRICS_TOKEN='{token}'" in (tmp_path / "sf-api").read_text()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert ADVICE in output
    assert token not in output

    assert ADVICE not in generate(tmp_path)
    assert file.read_text().strip() == token

    assert ADVICE in generate(tmp_path, sf_rotating=True)
    assert file.read_text().strip() != token


def test_token_of_the_inventory_stays(tmp_path: Path) -> None:
    token = "0123456789abcdef" * 2

    generate(tmp_path, sf_metrics_token=token)

    assert f"FLEET_METRICS_TOKEN='{token}'" in (tmp_path / "sf-api").read_text()
    assert not (tmp_path / "secrets/metrics.token").exists()
