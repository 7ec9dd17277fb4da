"""When the roll-out sets the memory ratio that assumes KSM. The tasks run against a stand-in for `fleet ctl`."""

import json

import pytest
import yaml

from tests.deploy.roots import PLAYBOOKS, playbook

pytestmark = pytest.mark.system

KEY = "RAM_OVERCOMMIT_RATIO"
ROLE = PLAYBOOKS / "roles/sf"


@pytest.mark.parametrize(
    ("has_ksm", "listed", "is_stored", "commands"),
    [
        ([True, "yes"], {}, False, [f"{KEY} 3.0"]),
        ([True, True], {KEY.lower(): 1.5}, False, [f"{KEY} 1.5"]),
        ([True, True], {}, True, []),
        ([True, None], {}, False, []),
    ],
    ids=["no ratio", "in the inventory", "in the ledger", "a host without KSM"],
)
def test_ksm_on_all_hypervisors_gives_the_ratio_only_if_none_is_set(tmp_path, has_ksm, listed, is_stored, commands):
    log = tmp_path / "log"
    log.touch()
    stored = json.dumps({"items": [{"key": KEY, "value": "1.0", "is_set": is_stored}]})
    ctl = tmp_path / "ctl"
    ctl.write_text(f"""if [ "$1" = get-config ]; then echo '{stored}'; else echo "$2 $3" >>{log}; fi""")
    hosts = {f"h{number}": {} if value is None else {"sf_ksm": value} for number, value in enumerate(has_ksm)}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"hypervisors": {"hosts": hosts}}))
    tasks = yaml.safe_load((ROLE / "tasks/database.yml").read_text())
    play = {
        "hosts": "localhost",
        "gather_facts": False,
        "vars": {
            "sf_ctl": ["sh", str(ctl)],
            "sf_cluster_config": listed,
            "sf_has_ksm_everywhere": yaml.safe_load((ROLE / "vars/main.yml").read_text())["sf_has_ksm_everywhere"],
        },
        "roles": ["sf_defaults"],
        "tasks": [task for task in tasks if "cluster-wide settings" in task["name"]],
    }
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))

    done = playbook(tmp_path / "play.yml", tmp_path / "hosts.yml")

    assert done.returncode == 0, done.output[-4000:]
    assert log.read_text().splitlines() == commands
