"""`fleet claim exercise` passes on a healthy cluster, fails on a faulty one and always cleans up."""

from __future__ import annotations

import csv
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from fleet.cli.app import run
from fleet.client import Client
from fleet.trial.control_plane import LocalControlPlane
from tests.e2e.limits.broken_claims import QUICK, WITH_EXPIRY, WITH_INSTANCES, DeletesSoftly, NeverExpires
from tests.e2e.limits.faulty_proxy import Altered, Call, Fault
from tests.servers import wait_until
from tests.support.api.served import Ended, clean_environment
from tests.support.programs.preset_plane import NO_CACHE, preset_plane
from tests.support.scale.sizes import SOAK, sized

pytestmark = pytest.mark.system

TOOL = Path(__file__).resolve().parents[3] / "tools" / "exercise-namespace-claims.py"
NODE = {"name": "exercised", "cpu_threads": 16, "memory_mb": 65_536, "disk_gb": 500}
RUN_SECONDS_MAX = 240
LONG, SHORT = "60", "10"
"""`--timeout` in seconds: for waits that succeed, and for waits that must time out."""
SETTINGS = NO_CACHE | {"RECONCILE_INTERVAL_SECONDS": "1"}


class Cluster:
    """A control plane with a worker and a reconciler that runs every second.

    A deleted namespace's claim is kept for an hour. By default, tests do not wait for that.
    """

    def __init__(self, plane: LocalControlPlane) -> None:
        self.url = plane.url
        self.key_file = plane.state / "admin.key"
        self.caller: Client = plane.client()
        self.before = self.held()

    def setting(self, key: str, value: object) -> None:
        self.caller.request("PUT", f"/admin/config/{key}", {"value": value})

    def held(self) -> dict[str, Any]:
        """Return everything that a run could leave behind."""
        capacity = self.caller.get("/admin/cluster-capacity")
        names = [item["name"] for item in self.caller.get_all("/auth/namespaces")]
        return {
            "namespaces": names,
            "claims": [claim for name in names for claim in self.caller.get_all(f"/auth/namespaces/{name}/claims")],
            "instances": [item["uuid"] for item in self.caller.get_all("/instances")],
            "capacity": {
                name: value for name, value in capacity.items() if name.startswith(("claimed", "overage", "unclaimed"))
            },
            "differences": self.caller.request("POST", "/admin/ledger/verify")["differences"],
        }

    @contextmanager
    def set(self, key: str, value: object, former: object) -> Iterator[None]:
        self.setting(key, value)
        try:
            yield
        finally:
            self.setting(key, former)

    def assert_as_before(self) -> None:
        wait_until(lambda: self.held() == self.before, seconds=60, what=f"{self.before}, and not {self.held()}")


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with preset_plane(tmp_path_factory.mktemp("exercised") / "var", SETTINGS, simulated=[NODE]) as plane:
        cluster = Cluster(plane)
        yield cluster
        cluster.caller.close()


def environment(cluster: Cluster) -> dict[str, str]:
    return {**clean_environment(), "FLEET_URL": cluster.url, "FLEET_KEY_FILE": str(cluster.key_file), "NO_COLOR": "1"}


def typed(cluster: Cluster, *flags: str) -> subprocess.CompletedProcess[str]:
    """Return the command line that runs the tool from the source tree."""
    return subprocess.run(
        [sys.executable, str(TOOL), *flags],
        env=environment(cluster),
        capture_output=True,
        text=True,
        timeout=RUN_SECONDS_MAX,
        check=False,
    )


@pytest.fixture
def exercised(capsys: pytest.CaptureFixture[str]) -> Callable[..., Ended]:
    """Run `fleet claim exercise --json` against an address."""

    def command(cluster: Cluster, url: str, *flags: str) -> Ended:
        capsys.readouterr()
        where = ("--url", url, "--key-file", str(cluster.key_file))
        code = run(["claim", "exercise", "--json", *where, *flags])
        read = capsys.readouterr()
        assert "Traceback" not in read.out + read.err
        return Ended(code, read.out, read.err)

    return command


# --- a good cluster ----------------------------------------------------------------------------------------------


def test_every_check_passes_on_good_cluster_and_nothing_is_left(embedded: Cluster) -> None:
    with embedded.set("CLEANER_DELAY_SECONDS", 0, 3600):
        done = typed(embedded, "--timeout", LONG)

    assert done.returncode == 0, done.stdout + done.stderr
    counted = re.fullmatch(r"(\d+) passed, 0 failed", done.stdout.splitlines()[-1])
    assert counted, done.stdout
    assert int(counted[1]) > 70
    assert "skip" not in done.stdout
    embedded.assert_as_before()


def test_hard_claims_are_checked_as_ceilings(embedded: Cluster) -> None:
    with embedded.set("CLAIM_ENFORCEMENT", "hard", "advisory"):
        done = typed(embedded, "--no-expiry", "--timeout", LONG)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "pass  an instance over the claim (hard): 403 claim_exceeded and no charge" in done.stdout
    embedded.assert_as_before()


def test_json_output_is_one_document_and_lists_skipped_checks(
    embedded: Cluster, exercised: Callable[..., Ended]
) -> None:
    done = exercised(embedded, embedded.url, "--no-instances", "--no-expiry", "--timeout", LONG)

    found = done.json
    assert (done.code, found["failed"], found["interrupted"], found["left_behind"]) == (0, 0, False, [])
    assert found["passed"] == sum(check["result"] == "pass" for check in found["checks"]) > 40
    left_out = {check["name"]: check["detail"] for check in found["checks"] if check["result"] == "skip"}
    assert left_out.pop("its capacity returns after CLEANER_DELAY_SECONDS").startswith("that is 3600 s")
    assert left_out == {"drawdown": "--no-instances", "expiry": "--no-expiry"}
    assert "pass  create: 201" in done.err
    embedded.assert_as_before()


def test_tool_prints_usage() -> None:
    done = subprocess.run([sys.executable, str(TOOL), "--help"], capture_output=True, text=True, timeout=60, check=True)

    assert os.access(TOOL, os.X_OK)
    assert all(flag in done.stdout for flag in ("--no-instances", "--no-expiry", "--timeout"))


# --- interrupted -------------------------------------------------------------------------------------------------

MOMENTS = (
    "Claims on ",
    "pass  an instance within its namespace's claim",
    "waiting for a pass of the reconciler",
)


@pytest.mark.parametrize("moment", sized(MOMENTS[1:2], soak=MOMENTS))
def test_ctrl_c_at_any_step_leaves_nothing(embedded: Cluster, moment: str) -> None:
    code, output = interrupted(embedded, moment, signal.SIGINT)

    assert code == 130, output
    assert "Interrupted." in output
    assert re.search(r"\d+ passed, 0 failed", output), output
    embedded.assert_as_before()


@pytest.mark.parametrize("signals", [(signal.SIGTERM,), (signal.SIGHUP,), (signal.SIGINT,) * 3])
@pytest.mark.soak
def test_other_and_repeated_signals_leave_nothing(embedded: Cluster, signals: tuple[signal.Signals, ...]) -> None:
    code, output = interrupted(embedded, "pass  an instance within its namespace's claim", *signals)

    assert code == 128 + signals[0], output
    embedded.assert_as_before()


def interrupted(cluster: Cluster, moment: str, *signals: signal.Signals) -> tuple[int, str]:
    """Run the tool, signal it once it prints the text, and return its exit code and output."""
    process = subprocess.Popen(
        ["env", "--default-signal=HUP", sys.executable, str(TOOL), "--timeout", LONG],
        env=environment(cluster),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    output = ""
    try:
        assert process.stdout is not None
        for line in process.stdout:
            output += line
            if moment in line:
                break
        else:
            pytest.fail(f"it never said {moment!r}:\n{output}")
        for number in signals:
            process.send_signal(number)
        output += process.communicate(timeout=RUN_SECONDS_MAX)[0]
        return process.returncode, output
    finally:
        process.kill()
        process.wait()


# --- a bad cluster -----------------------------------------------------------------------------------------------

BROKEN = [
    *((fault, check, ("--no-instances", "--no-expiry")) for fault, check in QUICK),
    *((fault, check, ("--no-expiry",)) for fault, check in WITH_INSTANCES),
    *((fault, check, ("--no-instances",)) for fault, check in WITH_EXPIRY),
]
if not SOAK:
    BROKEN = [BROKEN[0], BROKEN[len(QUICK)]]


@pytest.mark.parametrize(("fault", "check", "flags"), BROKEN, ids=lambda value: getattr(value, "__name__", ""))
def test_violated_guarantee_is_detected(
    embedded: Cluster,
    exercised: Callable[..., Ended],
    fault: Callable[[], Fault],
    check: str,
    flags: tuple[str, ...],
) -> None:
    # A condition that never becomes true costs the whole timeout; the others return early.
    bound = SHORT if fault is NeverExpires else LONG
    with Altered(embedded.url, fault()) as altered:
        done = exercised(embedded, altered.own_url, *flags, "--timeout", bound)

    failed = [one for one in done.json["checks"] if one["result"] == "FAIL"]
    assert (done.code, done.json["failed"]) == (1, len(failed)), done.err
    assert [one["detail"] for one in failed if check in one["name"] and one["detail"]], failed
    if fault is DeletesSoftly:
        # Remaining objects are deleted with their namespace.
        with embedded.set("CLEANER_DELAY_SECONDS", 0, 3600):
            embedded.assert_as_before()
    embedded.assert_as_before()


@pytest.mark.soak
def test_unaltered_service_passes_through_proxy(embedded: Cluster, exercised: Callable[..., Ended]) -> None:
    with Altered(embedded.url, Fault()) as altered:
        done = exercised(embedded, altered.own_url, "--no-instances", "--no-expiry", "--timeout", LONG)

    assert (done.code, done.json["failed"]) == (0, 0), done.err


# --- early exits -----------------------------------------------------------------------------------------------------


class DeletesNoInstance(Fault):
    def before(self, call: Call) -> None:
        if call.method == "DELETE" and call.place.startswith("/instances/"):
            problem = {"code": "internal_error", "status": 500, "title": "Internal error", "detail": "no"}
            call.status, call.answer = 500, problem


def test_failed_cleanup_names_leftovers(embedded: Cluster, exercised: Callable[..., Ended]) -> None:
    with Altered(embedded.url, DeletesNoInstance()) as altered:
        done = exercised(embedded, altered.own_url, "--no-expiry", "--timeout", "2")

    (instance,) = [item for item in embedded.caller.get_all("/instances") if item["namespace"].endswith("-a")]
    left = done.json["left_behind"]
    assert done.code == 1
    assert any(instance["uuid"] in output and instance["namespace"] in output and "500" in output for output in left), (
        left
    )
    assert f"namespace {instance['namespace']}" in left
    remove_by_hand(embedded)
    embedded.assert_as_before()


def remove_by_hand(cluster: Cluster) -> None:
    for item in cluster.caller.get_all("/instances"):
        cluster.caller.send("DELETE", f"/instances/{item['uuid']}")
    wait_until(lambda: not cluster.caller.get_all("/instances"), seconds=60, what="no instance is left")
    for item in cluster.caller.get_all("/auth/namespaces"):
        if item["name"].startswith("exercise-claims-"):
            cluster.caller.send("DELETE", f"/auth/namespaces/{item['name']}")


class Dies(Fault):
    """A service that dies mid-run."""

    def __init__(self) -> None:
        self.calls = 0

    def before(self, call: Call) -> None:
        self.calls += 1
        if self.calls > 60:
            raise ConnectionAbortedError


@pytest.mark.soak
def test_service_loss_is_reported_with_possible_leftovers(
    embedded: Cluster, exercised: Callable[..., Ended], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("socketserver.BaseServer.handle_error", lambda *_: None)
    with Altered(embedded.url, Dies()) as altered:
        done = exercised(embedded, altered.own_url, "--no-instances", "--no-expiry", "--timeout", "2")

    left = done.json["left_behind"]
    assert (done.code, len(left)) == (3, 2), done.err
    assert all(re.match(r"namespace exercise-claims-[0-9a-f]{8}-[ab] and its contents: ", output) for output in left)
    remove_by_hand(embedded)
    embedded.assert_as_before()


class HasNoRoom(Fault):
    def after(self, call: Call) -> None:
        if call.place == "/admin/cluster-capacity":
            call.answer["claimed_memory_mb"] = call.answer["total_memory_mb"] - 100


class BadGateway(Fault):
    def before(self, call: Call) -> None:
        if call.place == "/admin/config":
            call.status, call.answer = 502, "Bad Gateway"


class IsAnotherProgram(Fault):
    def before(self, call: Call) -> None:
        call.status, call.answer = 200, {}


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (HasNoRoom, "100 memory_mb left, and the checks need"),
        (BadGateway, "502: Bad Gateway"),
        (IsAnotherProgram, "does not answer as fleet does"),
    ],
)
def test_unmet_precondition_is_reported_and_creates_nothing(
    embedded: Cluster, exercised: Callable[..., Ended], fault: Callable[[], Fault], expected: str
) -> None:
    with Altered(embedded.url, fault()) as altered:
        done = exercised(embedded, altered.own_url)

    assert (done.code, expected in json.loads(done.out)["detail"]) == (1, True), done
    assert embedded.held() == embedded.before


def test_non_admin_is_refused(embedded: Cluster, exercised: Callable[..., Ended], tmp_path: Path) -> None:
    embedded.caller.request("POST", "/auth/namespaces", {"name": "somebody"})
    key = embedded.caller.request("POST", "/auth/namespaces/somebody/keys", {"name": "own"})["key"]
    (tmp_path / "key").write_text(key)

    done = exercised(embedded, embedded.url, "--as", "somebody", "--key-file", str(tmp_path / "key"))
    embedded.caller.request("DELETE", "/auth/namespaces/somebody")

    assert (done.code, done.json["code"]) == (1, "forbidden")


def test_unreachable_service_exits_3(embedded: Cluster, exercised: Callable[..., Ended]) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert exercised(embedded, f"http://127.0.0.1:{closed.getsockname()[1]}").code == 3


def test_csv_has_one_row_per_check_and_nothing_else(embedded: Cluster) -> None:
    done = typed(embedded, "--csv", "--no-instances", "--no-expiry", "--timeout", LONG)

    header, *rows = csv.reader(done.stdout.splitlines())
    assert (done.returncode, header) == (0, ["result", "section", "name", "detail", "seconds"]), done.stderr
    assert {(row[0], len(row)) for row in rows} == {("pass", 5), ("skip", 5)}
    assert ["expiry", "'--no-expiry"] in [row[2:4] for row in rows]  # a spreadsheet must not run it as a formula
    assert done.stderr.splitlines()[-1] == f"{len(rows) - 3} passed, 0 failed, 3 left out"
