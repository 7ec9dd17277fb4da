"""`fleet ansible install`, and what Ansible's own tools make of the installed collection."""

import json
import sys
import sysconfig
import zipfile

import pytest
import yaml

import fleet
from fleet.cli.commands.ansible import BELOW_PATH, IN_CHECKOUT
from tests.ansible.controller import Controller
from tests.deploy.images import build_wheel

pytestmark = pytest.mark.system

MODULES = sorted(path.stem for path in IN_CHECKOUT.glob("plugins/modules/*.py"))


@pytest.fixture
def controller(tmp_path):
    return Controller(tmp_path)


def files_in(folder):
    return {path.relative_to(folder) for path in folder.rglob("*.*") if "__pycache__" not in path.parts}


def test_wheel_installs_the_collection_over_an_older_one(controller, tmp_path):
    with zipfile.ZipFile(build_wheel(tmp_path)) as wheel:
        wheel.extractall(tmp_path / "site")
    (tmp_path / "site/fleet/ansible_collection/from.wheel").touch()
    target = tmp_path / "elsewhere" / BELOW_PATH
    controller.run("fleet", "ansible", "install", "--path", "elsewhere")
    expected = {*map(str, files_in(target)), "from.wheel"}
    (target / "plugins/modules/former.py").touch()

    done = controller.run("fleet", "ansible", "install", "-p", "elsewhere/ansible_collections", PYTHONPATH="site")

    assert set(map(str, files_in(target))) == expected
    assert list(target.parent.iterdir()) == [target]
    assert "ANSIBLE_COLLECTIONS_PATH" in done.stderr
    listed = controller.run("ansible-galaxy", "collection", "list", "-p", "elsewhere", "--format", "json")
    assert json.loads(listed.stdout)[str(target.parents[1])] == {"fleet.cloud": {"version": fleet.__version__}}


def test_folder_of_someone_else_is_kept(controller, tmp_path):
    target = tmp_path / ".ansible/collections" / BELOW_PATH
    target.mkdir(parents=True)
    (target / "work.py").touch()

    done = controller.run("fleet", "ansible", "install", code=2)

    assert "is not an installed collection" in " ".join(done.stderr.split())
    assert (target / "work.py").exists()


def test_every_plugin_is_documented_and_takes_the_group_defaults(controller):
    controller.run("fleet", "ansible", "install")

    modules = json.loads(controller.run("ansible-doc", "--json", *(f"fleet.cloud.{name}" for name in MODULES)).stdout)
    inventory = controller.run("ansible-doc", "-t", "inventory", "fleet.cloud.instances")

    assert len(modules) == len(MODULES)
    for name, page in modules.items():
        assert "api_key_file" in page["doc"]["options"]
        assert name in page["examples"]
        assert page["return"]
    assert "keyed_groups" in inventory.stdout
    assert yaml.safe_load((IN_CHECKOUT / "meta/runtime.yml").read_text())["action_groups"]["all"] == MODULES


def test_ansible_without_fleet_says_so(controller, tmp_path):
    controller.run("fleet", "ansible", "install")
    # Without `site`, Python does not read the file through which it finds an editable install.
    command = (sys.executable, "-S", "-m", "ansible", "adhoc", "all", "-i", "nowhere,", "-m", "fleet.cloud.node_info")

    done = controller.run(*command, code=None, PYTHONPATH=sysconfig.get_path("purelib"))

    assert done.returncode != 0
    assert "fleet.cloud needs fleet in the Python that runs Ansible" in " ".join((done.stdout + done.stderr).split())
