"""`fleet maintenance` against an API without a reconciler."""

from tests.support.api.served import Fleet, Names, Served


def test_maintenance_is_previewed_started_once_and_cancelled(fleet: Fleet, served: Served, new_name: Names) -> None:
    node = new_name("patched")
    served.node(node)
    fleet("node", "update", node, "--label", f"patch={node}")
    fleet("instance", "create", new_name("pinned"), "--node", node, "--cpus", "1", "--memory", "512M", "--disk", "1G")
    start = ("maintenance", "start", "--label", f"patch={node}")

    invalid = fleet(*start, "--nodes-at-once", "0%")
    excluded = fleet(*start, "--exclude", node)
    preview = fleet(*start, "--nodes-at-once", "10%", "--dry-run")
    started = fleet(*start, "--stop-unmovable", "--settle", "0", "--pause-after-wave", "--json")
    proceeded = fleet("maintenance", "proceed", node)
    resumed = fleet("maintenance", "resume", "--json")
    second = fleet(*start)
    early = fleet("maintenance", "done", node)
    skipped = fleet("maintenance", "skip", node)
    cancelled = fleet("maintenance", "cancel")

    assert "percentage" in invalid.err
    assert "no hypervisor" in excluded.err
    assert ("is pinned" in preview.out, "left_out" in preview.out) == (True, True)
    assert [(member["node"], member["state"]) for member in started.json["nodes"]] == [(node, "waiting")]
    assert "1 waiting" in proceeded.out
    assert "waits for no guest" in proceeded.err
    assert [resumed.json[name] for name in ("settle_seconds", "pause_after_wave", "paused")] == [0, True, False]
    assert "already running" in second.err
    assert "not ready" in early.err
    assert "an operator skipped it" in skipped.out
    assert "maintenance: cancelled" in cancelled.out
    assert fleet("maintenance", "show").out == cancelled.out
    assert fleet("task", "show", started.json["id"], "--json").json["kind"] == "maintenance"
