"""What a configuration plans for a stored object. No API is needed."""

import hashlib
from pathlib import Path

import pytest
from msgpack import ExtType
from tf.types import Unknown

from fleet.model.errors import InvalidRequest
from fleet.terraform.attributes import NUMBER, Change
from fleet.terraform.connection import Connection
from fleet.terraform.image import ImageResource
from fleet.terraform.instance import InstanceResource
from fleet.terraform.instance_arguments import ADDRESSES, request_body, update_body
from fleet.terraform.problems import Problem
from fleet.terraform.provider import RESOURCES
from fleet.terraform.resource import applied
from tests.terraform.instance_states import INSTANCE, KEY, config, stored

OTHER_KEY = KEY[:-4] + "AAAA"
KNOWN_PREFIX = ExtType(12, b"\x81\x02\xa4web-")  # how Terraform sends "web-${unknown}"
IMAGE = ImageResource(Connection({}))


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        (kind, argument.name)
        for kind in RESOURCES
        for argument in RESOURCES[kind].ARGUMENTS
        if argument.default is not None
    ],
)
def test_state_from_before_an_argument_existed_plans_no_change(kind, name) -> None:
    resource = RESOURCES[kind](INSTANCE.connection)
    required = {
        argument.name: 1 if argument.type is NUMBER else "a"
        for argument in resource.ARGUMENTS
        if argument.default is None
    }
    given = dict.fromkeys(attribute.name for attribute in resource.get_schema().attributes) | required
    state = applied(resource.plan_create(given).state, {})
    old = {key: value for key, value in state.items() if key not in {name, "unrecorded"}} | {"removed": 1}

    upgraded = resource.upgrade(None, 0, old)

    assert upgraded == state
    assert resource.plan_update(upgraded, given).changed == []


def test_create_leaves_the_restart_policy_to_the_cluster_unless_it_names_one():
    assert "restart" not in request_body(INSTANCE.plan_create(config()).state)
    assert request_body(INSTANCE.plan_create(config(restart="no")).state)["restart"] == "no"
    assert request_body(INSTANCE.plan_create(config(restart="on-failure")).state)["restart"] == "on-failure"


@pytest.mark.parametrize(("policy", "other"), [("no", "on-failure"), ("on-failure", "no")])
def test_existing_instance_keeps_its_restart_policy_until_another_is_named(policy, other):
    prior = INSTANCE.upgrade(None, 0, stored(restart=policy))

    assert INSTANCE.plan_update(prior, config()).changed == []
    assert update_body(prior, INSTANCE.plan_update(prior, config(restart=other)).state) == {"restart": other}


def test_record_of_an_earlier_state_gets_the_fields_of_the_schema() -> None:
    old = stored() | {"fixed_addresses": {"lan": {"addresses": ["192.0.2.5/24"], "removed": 1}, "dmz": None}}

    upgraded = INSTANCE.upgrade(None, 0, old)["fixed_addresses"]

    assert upgraded == {"lan": dict.fromkeys(ADDRESSES.fields) | {"addresses": ["192.0.2.5/24"]}, "dmz": None}


@pytest.mark.parametrize("change", [{"dedicated": False}, {"huge_pages_mb": 2}, {"cpus": 4}])
@pytest.mark.parametrize("state", ["running", "stopped"])
def test_change_of_cores_or_pages_is_a_resize_that_needs_a_stopped_guest(change, state) -> None:
    plan = INSTANCE.plan_update(stored(dedicated=True) | {"state": state}, config(dedicated=True) | change)

    assert plan.replaced_by == []
    assert plan.state["node"] is Unknown
    assert bool(plan.warnings) == (state == "running")


DATA = {"size_gb": 10, "pool": "bulk"}


@pytest.mark.parametrize("disks", [None, {"data": DATA | {"snapshot": True}, "logs": None}, {"data": {"size_gb": 10}}])
def test_disks_that_are_left_out_or_respelled_plan_nothing(disks) -> None:
    assert INSTANCE.plan_update(stored(pool="bulk", data_disks={"data": DATA}), config(data_disks=disks)).changed == []


def test_create_leaves_an_omitted_pool_to_the_cluster() -> None:
    disks = {"data": {"size_gb": 1}, "logs": {"size_gb": 1, "pool": "default"}}

    body = request_body(INSTANCE.plan_create(config(data_disks=disks)).state)

    assert [fields.get("pool") for fields in (body, *body["data_disks"])] == [None, None, "default"]


@pytest.mark.parametrize(
    ("disks", "message"),
    [
        ({"data": DATA | {"size_gb": 9}}, "cannot shrink"),
        ({}, "is protected"),
        (Unknown, "which disks stay"),
        ({"data": Unknown}, "which disks stay"),
    ],
)
def test_impossible_or_hidden_change_of_a_disk_fails_the_plan(disks, message) -> None:
    with pytest.raises(InvalidRequest, match=message):
        INSTANCE.plan_update(
            stored(data_disks={"data": DATA}, protected=True), config(data_disks=disks, protected=True)
        )


@pytest.mark.parametrize("change", [{"data_disks": {"data": None}}, {"data_disks": {"new": DATA}}, {"image": "other"}])
def test_plan_names_the_disk_whose_data_is_lost(change) -> None:
    (warning,) = INSTANCE.plan_update(stored(data_disks={"data": DATA}), config(**change)).warnings

    assert warning.endswith("all data on disk data (10 GiB)")


def test_page_size_is_checked_against_the_memory_once_that_is_known() -> None:
    INSTANCE.check(config(huge_pages_mb=1024, memory_mb=Unknown))

    with pytest.raises(InvalidRequest, match="multiple of 1024"):
        INSTANCE.check(config(huge_pages_mb=1024))


def test_only_image_address_key_and_user_data_replace_an_instance() -> None:
    replacing = {argument.name for argument in INSTANCE.ARGUMENTS if argument.change is Change.REPLACES}

    assert replacing == {"image", "snapshot", "fixed_addresses", "ssh_keys", "user_data"}


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("tags", None, {}),
        ("tags", {"role": "web"}, {" role": "web ", "unset": None}),
        ("ssh_keys", [f"{KEY} old@host"], [f"{KEY} new@host\n"]),
        ("ssh_keys", [KEY, OTHER_KEY], [f"# the team\r\n{OTHER_KEY} b\r\n\r\n{KEY} a\r\n"]),
        ("arch", "amd64", "x86_64"),
        ("metadata", '{"a":1,"b":2}', '{ "b": 2, "a": 1 }'),
        ("affinity", {"prefer_with_tag": ["a", "b"]}, {"prefer_with_tag": ["b", "a"], "require_with_tag": []}),
        ("disk_gb", 20, None),
        ("wait_for_address", False, True),
    ],
)
def test_another_spelling_plans_no_change(name, old, new) -> None:
    prior = stored(**{name: old})

    assert INSTANCE.plan_update(prior, config(**{name: new})).state == prior


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("image", "debian", "alpine"),
        ("ssh_keys", None, [KEY]),
        ("ssh_keys", [KEY], [f"{KEY}\n{OTHER_KEY}\n"]),
        ("user_data", "#!/bin/sh", None),
    ],
)
def test_change_that_replaces(name, old, new) -> None:
    prior = stored() | ({} if old is None else {name: old})

    assert INSTANCE.plan_update(prior, config(**{name: new})).replaced_by == [name]


@pytest.mark.parametrize(
    ("new", "replaced_by"),
    [
        ({"addresses": ["192.0.2.5/24"], "gateways": ["192.0.2.1"], "dns": ["192.0.2.2"], "search": ["a.org"]}, []),
        ({"addresses": ["192.0.2.6/24"]}, []),
        ({"addresses": ["192.0.2.5/24"], "mac": "02:00:00:00:00:01"}, ["fixed_addresses"]),
        ({}, ["fixed_addresses"]),
    ],
)
def test_only_another_mac_or_the_loss_of_all_addresses_replaces(new, replaced_by) -> None:
    prior = stored(networks=["lan"], fixed_addresses={"lan": {"addresses": ["192.0.2.5/24"]}})

    plan = INSTANCE.plan_update(prior, config(networks=["lan"], fixed_addresses={"lan": new}))

    assert plan.replaced_by == replaced_by


@pytest.mark.parametrize(("address", "changes"), [("2001:db8::6/64", True), ("2001:DB8::5/64", False)])
def test_another_address_needs_a_stopped_instance(address, changes) -> None:
    prior = stored(networks=["lan"], fixed_addresses={"lan": {"addresses": ["2001:db8::5/64"]}})
    named = {"addresses": [address], "dns": ["2001:db8::53"]}

    plan = INSTANCE.plan_update(prior, config(networks=["lan"], fixed_addresses={"lan": named}))

    assert (plan.state["addresses"] is Unknown) == changes
    assert any("must be stopped" in summary for summary in plan.warnings) == changes


def test_change_of_networks_never_replaces() -> None:
    fixed = {"addresses": ["192.0.2.5/24"]}
    prior = stored(networks=["a", "b"], fixed_addresses={"a": fixed})

    for networks, addressed in ((["b", "a"], "a"), (["b", "c"], "c"), ([Unknown], "c")):
        plan = INSTANCE.plan_update(prior, config(networks=networks, fixed_addresses={addressed: fixed}))
        assert plan.replaced_by == []
        assert "must be stopped" in str(plan.warnings)
    with pytest.raises(InvalidRequest, match="first network"):
        INSTANCE.plan_update(prior, config())


def test_state_decides_on_the_protection_while_the_providers_settings_are_unknown() -> None:
    INSTANCE.check_destroy(stored())

    with pytest.raises(Problem, match="is protected"):
        INSTANCE.check_destroy(stored(protected=True))


@pytest.mark.parametrize(
    ("name", "value"),
    [("user_data", Unknown), ("user_data", KNOWN_PREFIX), ("image", Unknown), ("ssh_keys", [Unknown])],
)
def test_unknown_value_replaces_nothing(name, value) -> None:
    prior = stored(user_data="#!/bin/sh")

    plan = INSTANCE.plan_update(prior, config(user_data="#!/bin/sh") | {name: value})

    assert (plan.replaced_by, plan.state) == ([], prior | {name: value})


def test_plan_without_a_refresh_is_that_of_an_apply_unless_the_refresh_is_turned_off(monkeypatch) -> None:
    unrefreshed = InstanceResource(Connection({}))
    with pytest.raises(Problem, match="must be replaced for its new image"):
        unrefreshed.plan_update(stored(), config(image="new"))

    monkeypatch.setenv("TF_CLI_ARGS_plan", "-refresh=false")
    assert unrefreshed.plan_update(stored(), config(image="new")).replaced_by == ["image"]


def test_unrecorded_argument_replaces_nothing() -> None:
    prior = stored() | {"unrecorded": ["user_data"]}

    assert INSTANCE.plan_update(prior, config(user_data="#!/bin/sh")).state == prior


@pytest.mark.parametrize(("name", "value"), [("disk_gb", 9), ("gpus", 1), ("namespace", "other")])
def test_impossible_change_is_an_error_unless_it_is_unknown_or_part_of_a_replacement(name, value) -> None:
    with pytest.raises(InvalidRequest, match=f"{name}: .* taint ADDRESS"):
        INSTANCE.plan_update(stored(), config(**{name: value}))

    assert INSTANCE.plan_update(stored(), config(**{name: Unknown})).replaced_by == []
    assert INSTANCE.plan_update(stored(), config(**{name: value}, image="new")).replaced_by == ["image"]


@pytest.mark.parametrize(
    ("change", "node"),
    [
        ({"cpus": 3}, Unknown),
        ({"cpus": 1}, "n1"),
        ({"pin": "n2"}, Unknown),
        ({"node_labels": {"rack": "r2"}}, Unknown),
        ({"tags": {"a": "1"}}, "n1"),
    ],
)
def test_node_is_unknown_only_if_the_instance_may_migrate(change, node) -> None:
    planned = INSTANCE.plan_update(stored(), config(**change)).state

    assert (planned["node"], planned["addresses"]) == (node, ["192.0.2.5"])


def test_update_removes_what_the_configuration_has_dropped() -> None:
    prior = stored(tags={"a": "1", "b": "2"}, pin="n1", node_labels={"rack": "r1"}, metadata='{"x":1}')

    planned = INSTANCE.plan_update(prior, config(tags={"a": "3"})).state

    assert update_body(prior, planned) == {
        "tags": {"a": "3", "b": None},
        "metadata": {"x": None},
        "placement": {"node": None, "labels": {"rack": None}},
    }


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"cpus": 1.5}, "cpus: must be a whole number"),
        ({"pin": "no node"}, "pin: must be 1-63 letters"),
        ({"placement_rules": "[{"}, "placement_rules: is not JSON"),
        ({"placement_rules": "[{}]", "name": KNOWN_PREFIX}, "a rule needs resource"),
        ({"metadata": '{"affinity":{}}'}, "use the argument affinity"),
        ({"ssh_keys": ["-----BEGIN OPENSSH PRIVATE KEY-----"]}, "is a private key"),
    ],
)
def test_invalid_argument_is_found_in_the_plan(given, message) -> None:
    with pytest.raises(InvalidRequest, match=message):
        INSTANCE.plan_create(config(**given))


def test_unknown_values_pass_the_check() -> None:
    INSTANCE.check(config(gpus=Unknown, gpu_profile="1g.10gb", tags={"a": KNOWN_PREFIX}, cpus=Unknown))


def test_image_is_replaced_only_for_another_content(tmp_path: Path) -> None:
    (tmp_path / "same").write_bytes(b"disk")
    (tmp_path / "other").write_bytes(b"other")
    digest = hashlib.sha256(b"disk").hexdigest()
    given = dict.fromkeys(argument.name for argument in IMAGE.ARGUMENTS) | {"name": "disk", "source": "gone"}
    prior = applied(IMAGE.plan_create(given).state, {"sha256": digest})

    def replaced_by(**changes) -> list[str]:
        return IMAGE.plan_update(prior, given | changes).replaced_by

    assert replaced_by() == []
    assert replaced_by(source=str(tmp_path / "same")) == []
    assert replaced_by(source="https://mirror.example/disk", sha256=digest.upper()) == []
    assert replaced_by(source=str(tmp_path / "other")) == ["source"]
    assert replaced_by(source="https://mirror.example/disk") == ["source"]
    assert replaced_by(sha256="0" * 64) == ["sha256"]
    assert replaced_by(sha512="0" * 128) == ["sha512"]


@pytest.mark.parametrize(("before", "after", "sent"), [(None, 900, 900), (900, None, 60)])
def test_shutdown_timeout_changes_in_place(before, after, sent) -> None:
    prior = stored(shutdown_seconds=before)

    plan = INSTANCE.plan_update(prior, config(shutdown_seconds=after))

    assert request_body(prior).get("shutdown_seconds") == before
    assert plan.state["id"] == prior["id"]
    assert update_body(prior, plan.state) == {"shutdown_seconds": sent}


@pytest.mark.parametrize(("before", "after", "sent"), [(None, "off", "off"), ("off", None, "on")])
def test_use_of_the_snapshot_policy_changes_in_place(before, after, sent) -> None:
    prior = stored(snapshot_policy=before)

    plan = INSTANCE.plan_update(prior, config(snapshot_policy=after))

    assert request_body(prior).get("snapshot_policy") == before
    assert update_body(prior, plan.state) == {"snapshot_policy": sent}


@pytest.mark.parametrize(("before", "after", "sent"), [(None, "a\nb\n", "a\nb\n"), ("a", None, "")])
def test_notes_change_in_place(before, after, sent) -> None:
    prior = stored(notes=before)

    plan = INSTANCE.plan_update(prior, config(notes=after))

    assert request_body(prior).get("notes") == before
    assert (plan.replaced_by, update_body(prior, plan.state)) == ([], {"notes": sent})


@pytest.mark.parametrize(("wanted", "sent"), [(None, {}), (0, {"disk_iops": 0}), (50, {"disk_iops": 50})])
def test_limit_from_a_ceiling_stays_unless_it_is_configured(wanted, sent) -> None:
    prior = stored() | {"disk_iops": 100}

    plan = INSTANCE.plan_update(prior, config(disk_iops=wanted))

    assert "disk_iops" not in request_body(INSTANCE.plan_create(config()).state)
    assert update_body(prior, plan.state) == sent
