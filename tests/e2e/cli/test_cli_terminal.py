"""The day's commands as a person sees them, and as a pipe still gets them."""

import pytest

from tests.support.api.cli_setup import created, room  # noqa: F401 - a fixture


@pytest.fixture
def terminal(monkeypatch):
    monkeypatch.setattr("fleet.cli.printing.output.terminal_width", lambda _stream: 120)


def fields_of(ended):
    assert ended.code == 0, ended
    return dict(line.split(maxsplit=1) for line in ended.out.splitlines() if line[:1].strip() and "  " in line)


@pytest.mark.usefixtures("terminal")
def test_show_leaves_out_what_is_empty_unless_verbose(fleet):
    uuid = created(fleet, "--tag", "role=db", "--node", "cli", name="shown")["uuid"]

    brief = fields_of(fleet("instance", "show", "shown"))
    verbose = fields_of(fleet("instance", "show", "shown", "--verbose"))

    assert list(brief)[:2] == ["name", "state"]
    assert brief["size"] == "1 vCPU and 64 MiB of memory"
    assert brief["disks"] == "root: 1 GiB"
    assert brief["last_snapshot"] == "none"
    assert brief["tags.role"] == "db"
    assert brief["pin"] == "cli"
    assert brief["uuid"] == uuid
    assert {"-", "0"}.isdisjoint(brief.values())
    assert verbose["gpus"] == "0"
    assert verbose["last_snapshot"] == "none"

    node = fields_of(fleet("node", "show", "cli"))
    assert "shown" in node["guests"]
    assert "committed" in node["memory"]
    assert not any(name.startswith("metrics.") for name in node)
    assert "metrics.cpu_threads" in fields_of(fleet("node", "show", "cli", "--verbose"))


def test_list_is_sorted_only_on_a_terminal_or_on_request(fleet, request):
    for name, memory in (("member-2", "512M"), ("member-10", "256M"), ("member-1", "128M")):
        created(fleet, "--external", "--memory", memory, name=name)

    def names(*options):
        words = fleet("instance", "list", "--search", "member-", *options).out.split()
        return [word for word in words if word.startswith("member-")]

    assert names() == ["member-1", "member-10", "member-2"]
    assert names("--sort", "-memory", "--limit", "1") == ["member-2"]
    request.getfixturevalue("terminal")
    assert names() == ["member-1", "member-2", "member-10"]


def test_short_ids_are_accepted_but_a_name_comes_first(fleet):
    made = created(fleet, name="abbreviated")
    short_id = made["uuid"][:8]

    assert fleet("instance", "show", short_id, "--json").json["uuid"] == made["uuid"]
    assert fleet("operation", "show", made["operation_id"][:8], "--json").json["uuid"] == made["operation_id"]
    assert fleet("decision", "show", made["decision_id"][:8], "--json").json["id"] == made["decision_id"]
    assert "no such task" in fleet("task", "show", short_id).err
    assert "8 or more characters" in fleet("task", "show", short_id[:7]).err

    namesake = created(fleet, "--external", name=short_id)
    assert fleet("instance", "show", short_id, "--json").json["uuid"] == namesake["uuid"]


@pytest.mark.usefixtures("terminal")
def test_audit_says_who_has_deleted_an_instance(fleet):
    uuid = created(fleet, "--external", name="gone")["uuid"]
    assert fleet("instance", "delete", uuid).code == 0

    ended = fleet("audit", "--object", "instance:gone", "--limit", "1")

    assert f"instance gone ({uuid[:8]}): The instance was deleted (by system/" in ended.out
    (event,) = fleet("audit", "--object", f"instance:{uuid[:8]}", "--limit", "1", "--json").json["items"]
    assert event["message"] == "instance delete requested"


def test_dry_run_of_a_resize_changes_nothing(fleet):
    created(fleet, "--external", name="planned")

    fits = fleet("instance", "resize", "planned", "--memory", "+1G", "--dry-run", "--exit-code")
    too_large = fleet("instance", "resize", "planned", "--memory", "900T", "--dry-run", "--exit-code")

    assert fits.code == 0, fits
    assert "planned would have 1 vCPU, 1.1 GiB of memory and 1 GiB of disk" in fits.out
    assert too_large.code == 1
    assert fleet("instance", "show", "planned", "--json").json["memory_mb"] == 64


def test_absurdly_little_memory_gets_a_warning(fleet):
    create = ("instance", "create", "tiny", "--cpus", "1", "--dry-run")

    assert "warning: 4 MiB of memory" in fleet(*create, "--memory", "4").err
    assert "too little" not in fleet(*create, "--memory", "64M").err


def test_empty_list_of_networks_says_where_the_others_are(fleet, request):
    assert fleet("network", "list").err == ""
    request.getfixturevalue("terminal")
    assert "`fleet node show NODE`" in fleet("network", "list").err


def test_next_window_of_a_policy_is_readable_on_a_terminal(fleet, request):
    request.addfinalizer(lambda: fleet("snapshot", "policy", "unset"))
    piped = fleet("snapshot", "policy", "set", "--every", "24h", "--keep", "7", "--window", "01:00-05:00")

    assert fields_of(piped)["opens_at"].endswith("T01:00:00.000000Z")
    request.getfixturevalue("terminal")
    assert fields_of(fleet("snapshot", "policy", "show"))["opens_at"].endswith(" 01:00 UTC")
