"""CD-ROMs, firmware and tablet of `fleet_instance`."""

import pytest
from tf.types import Unknown

from fleet.client import Client
from fleet.model.errors import InvalidRequest
from fleet.terraform.instance_arguments import request_body
from fleet.terraform.problems import Problem
from fleet.terraform.virtual_hardware import actual, changes
from tests.provision import OPENTOFU, required
from tests.support.api.instance_json import shown_instance
from tests.support.guests.cdroms import boot_cdrom
from tests.support.programs.preset_plane import NO_CACHE, preset_plane
from tests.terraform.instance_states import INSTANCE, KEY, config, stored
from tests.terraform.workspace import Workspace, standing_provider

NODE = {"name": "a", "cpu_threads": 8, "memory_mb": 16384, "disk_gb": 100}
PLAIN = actual(shown_instance())
IMAGE = """
resource "fleet_image" "installer" {
  name   = "installer"
  source = "installer.iso"
}
"""
CDROMS = "[fleet_image.installer.name]"
BOX = f"""
resource "fleet_instance" "box" {{
  name      = "box"
  cpus      = 1
  memory_mb = 64
  disk_gb   = 2
  firmware  = "uefi"
  cdroms    = {CDROMS}
}}
"""


def test_create_sends_only_what_the_configuration_chooses():
    def sent(**given):
        body = request_body(INSTANCE.plan_create(config(disk_gb=1, **given)).state)
        return body.get("cdroms"), body.get("virtual_hardware")

    assert sent() == (None, None)
    assert sent(cdroms=[None, "drivers"], tablet=False) == (["", "drivers"], {"tablet": False})


@pytest.mark.parametrize("cdroms", [None, ["installer", ""], ["installer", None]])
def test_cdroms_that_are_left_out_or_respelled_plan_nothing(cdroms):
    prior = stored() | PLAIN | {"cdroms": ["installer"], "drives": True, "tablet": True}

    assert INSTANCE.plan_update(prior, config(cdroms=cdroms)).state == prior


@pytest.mark.parametrize(("cdroms", "drives"), [(["tools"], True), ([Unknown], Unknown), (Unknown, Unknown)])
def test_first_cdrom_is_an_update_that_brings_drives(cdroms, drives):
    plan = INSTANCE.plan_update(stored() | PLAIN, config(cdroms=cdroms))

    assert (plan.replaced_by, plan.state["drives"], plan.state["node"]) == ([], drives, "n1")


def test_other_seed_is_an_error_and_no_replacement():
    with pytest.raises(InvalidRequest, match="an existing instance cannot change"):
        INSTANCE.plan_update(stored() | PLAIN, config(seed=False))


def test_variables_are_reset_only_with_consent_and_only_for_the_change_to_secure():
    prior = stored() | PLAIN
    with pytest.raises(InvalidRequest, match="reset_variables: must be true"):
        INSTANCE.plan_update(prior | {"reset_variables": True}, config(firmware="secure"))
    assert INSTANCE.plan_update(prior, config(reset_variables=True)).state == prior

    plan = INSTANCE.plan_update(prior, config(firmware="secure", reset_variables=True))

    assert "gets new UEFI variables" in next(iter(plan.warnings))


def test_other_devices_are_an_update_of_only_those():
    prior = stored() | PLAIN
    change = {"firmware": "uefi", "tpm": True, "disk_bus": "sata", "serial": "0042"}

    plan = INSTANCE.plan_update(prior, config(**change, clock="UTC", nic_model="virtio"))

    assert not plan.replaced_by
    assert changes(PLAIN, prior, plan.state) == change


@pytest.mark.parametrize("change", [{"ssh_keys": [KEY]}, {"user_data": "#cloud-config"}])
def test_installed_system_is_replaced_only_for_an_image_or_a_snapshot(change):
    prior = stored() | PLAIN | {"drives": True, "seed": False, "user_data": ""}

    with pytest.raises(Problem, match="would delete its system"):
        INSTANCE.plan_update(prior, config(**change))
    for source in ({"image": "debian"}, {"image": Unknown}, {"snapshot": "monday"}):
        assert INSTANCE.plan_update(prior, config(**change, **source)).replaced_by
    assert INSTANCE.plan_update(prior | {"image": "debian"}, config(**change)).replaced_by


@pytest.mark.parametrize(
    ("given", "field"),
    [
        ({"cdroms": ["installer"]}, "disk_gb"),
        ({"cdroms": ["installer"], "disk_gb": 2, "ssh_keys": [KEY]}, "ssh_keys"),
        ({"image": "debian", "seed": False, "user_data": "#cloud-config"}, "user_data"),
        ({"image": "router", "os": "other", "ssh_keys": [KEY]}, "ssh_keys"),
        ({"image": "server", "os": "windows"}, "clock"),
    ],
)
def test_create_that_cannot_work_fails_before_a_replacement_destroys(given, field):
    with pytest.raises(InvalidRequest, match=f"^{field}: "):
        INSTANCE.plan_create(config(**given))


@pytest.mark.parametrize("given", [{"seed": True}, {"image": "debian"}, {"image": Unknown}])
def test_guest_with_a_cdrom_and_a_seed_takes_keys(given):
    plan = INSTANCE.plan_create(config(cdroms=["tools"], disk_gb=2, ssh_keys=[KEY], **given))

    assert plan.state["ssh_keys"] == [KEY]


def test_check_names_the_argument_and_waits_for_an_unknown_image():
    INSTANCE.check(config(image=Unknown, cdroms=["tools"], ssh_keys=[KEY]))
    for given in ({"firmware": "efi"}, {"drives": False, "cdroms": ["tools"]}):
        with pytest.raises(InvalidRequest, match=f"^{next(iter(given))}: "):
            INSTANCE.check(config(**given))


@pytest.mark.system
def test_cdroms_and_tablet_change_in_place(tmp_path, redis_url):
    required(OPENTOFU)
    updated = {"fleet_instance.box": "update"}
    with preset_plane(tmp_path / "var", NO_CACHE, simulated=[NODE], redis_url=redis_url) as plane:
        access = {"FLEET_URL": plane.url, "FLEET_KEY_FILE": str(plane.state / "admin.key")}
        with Client.from_env(environ=access) as client, standing_provider(access) as variable:
            tofu = Workspace(tmp_path, variable)
            (tofu.folder / "installer.iso").write_bytes(boot_cdrom("installer"))
            tofu.write(IMAGE.replace('"installer.iso"', f'"{tofu.folder}/installer.iso"') + BOX)
            tofu.apply()
            box = client.instances.get("box")
            assert box.cdroms == ["installer"]
            assert box.virtual_hardware.items() >= {"firmware": "uefi", "seed": False, "tablet": True}.items()
            tofu.assert_no_change()

            tofu.succeed("state", "rm", "fleet_instance.box")
            tofu.succeed("import", "fleet_instance.box", "box")
            tofu.assert_no_change()

            tofu.edit(CDROMS, '["", fleet_image.installer.name]\n  tablet = false\n  disk_bus = "sata"')
            assert tofu.apply() == updated
            box = client.instances.get(box)
            assert (box.cdroms, box.virtual_hardware["tablet"]) == (["", "installer"], False)
            assert box.pending_hardware == {"disk_bus": "sata", "tablet": False}
            tofu.assert_no_change()

            tofu.edit('"uefi"', '"secure"\n  reset_variables = true')
            assert tofu.apply() == updated
            assert client.instances.get(box).pending_hardware["reset_variables"]
            tofu.assert_no_change()

            tofu.write(BOX.replace(CDROMS, "[]"))
            assert "in an apply of its own" in tofu.fail("apply", "-auto-approve").words
            tofu.succeed("apply", "-auto-approve", "-target=fleet_instance.box")
            tofu.apply()
            assert client.instances.get(box).cdroms == []
            assert list(client.images.list()) == []
            tofu.assert_no_change()
