"""Filters that decide between a roll-out and an upgrade, and between the two kinds of rollback.

A release is VERSION+FORMAT, as in `fleet.release`. `histories` has the output of `sf-deploy history` by host.
"""

import json
import re
import sys
import zipfile
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, TypedDict

# fleet need not be installed on the controller.
sys.path.insert(0, str(Path(__file__).resolve().parents[5] / "src"))

from fleet.release import RELEASE, is_older

Histories = Mapping[str, Mapping[str, Any]]

FORMAT_WITHOUT_RESTORE = "r0009"  # stored(0.1.0-preview): it cannot end the open work of a restored ledger


class RollbackPlan(TypedDict):
    hosts: list[str]  # those that get their earlier files
    release: str | None  # the one to return to; None within a release
    faults: list[str]


def wheel_release(path: str) -> str:
    """Empty for a file that is not fleet's wheel."""
    if not zipfile.is_zipfile(path):
        return ""
    with zipfile.ZipFile(path) as wheel:
        names = "\n".join(wheel.namelist())
    version = re.search(r"(?m)^sf_fleet-(.+)\.dist-info/", names)
    revisions = re.findall(r"/migrations/versions/(r\d+)_", names)
    return f"{version[1]}+{max(revisions)}" if version and revisions else ""


def ledger_format(release: str) -> str:
    return release.rpartition("+")[2]


def histories_of_run(hostvars: Mapping[str, Mapping[str, Any]], hosts: Iterable[str]) -> Histories:
    return {host: json.loads(hostvars[host]["sf_history"]["stdout"]) for host in hosts}


def histories_of_loop(results: Iterable[Mapping[str, Any]]) -> Histories:
    """Return the histories of the hosts that answered."""
    return {result["item"]: json.loads(result["stdout"]) for result in results if result.get("rc") == 0}


def is_serving(histories: Histories, release: str) -> bool:
    """Whether a finished roll-out of the release runs. An API is ready only on a ledger of its own format."""
    return any(host["recorded_release"] == release and host["api_state"] == "active" for host in histories.values())


def is_upgrade(histories: Histories, control: Iterable[str], release: str) -> bool:
    """False also for hosts that have missed the upgrade: they catch up in an ordinary roll-out."""
    recorded = {histories[host]["recorded_release"] for host in control if host in histories}
    return bool(recorded - {"", release}) and not is_serving(histories, release)


def release_faults(histories: Histories, release: str) -> list[str]:
    """Return the reasons why these hosts cannot get a wheel of the release."""
    if not release:
        return ["sf_fleet_wheel is not a wheel of fleet"]
    if is_older(release, RELEASE):
        fault = (
            f"sf_fleet_wheel is of release {release}, and these playbooks are of {RELEASE}; name the wheel of this "
            "checkout, or use the checkout of that wheel. To undo an upgrade, run rollback.yml"
        )
        return [fault]
    faults = []
    for name, host in histories.items():
        if host["is_rolling_back"]:
            faults.append(f"{name}: a rollback is unfinished; run rollback.yml again")
        elif is_older(release, host["release"]):
            faults.append(f"{name} has the newer release {host['release']}; to undo an upgrade, run rollback.yml")
    return faults


def running_hosts(histories: Histories, *, unless_on: str | None = None) -> list[str]:
    return [name for name, host in histories.items() if _has_daemons_up(host) and host["release"] != unless_on]


def rollback_plan(histories: Histories, control: Iterable[str], *, undo_upgrade: bool) -> RollbackPlan:
    """Undo the last roll-out, or with `undo_upgrade` the last upgrade."""
    unfinished = [host for host in histories.values() if not host["finished"]]
    last = {host["rollout"] for host in unfinished or [max(histories.values(), key=lambda host: host["time"])]}
    changed = [name for name, host in histories.items() if host["rollout"] in last and host["earlier_venv"]]
    crossing = [name for name in changed if histories[name]["earlier_release"] != histories[name]["release"]]
    # An upgrade can have migrated the ledger before it has changed a file, and a rollback can have restored all files.
    is_halfway = any(host["release_before_upgrade"] == host["recorded_release"] != "" for host in histories.values())
    if undo_upgrade or crossing or is_halfway:
        return _upgrade_undone(histories)
    if not any(host["rollout"] for host in histories.values()):
        return RollbackPlan(hosts=[], release=None, faults=["no host has an earlier release or configuration"])
    after = {name: host["earlier_venv" if name in changed else "venv"] for name, host in histories.items()}
    left = {histories[name]["venv"] for name in control if name in changed and after[name] != histories[name]["venv"]}
    faults = [
        f"{name} was added or changed after the roll-out, so it would keep the wheel that the API leaves. "
        f"Roll out the earlier wheel instead, or stop fleet there and add --limit '!{name}'"
        for name, venv in after.items()
        if venv in left
    ]
    return RollbackPlan(hosts=changed, release=None, faults=faults)


def _upgrade_undone(histories: Histories) -> RollbackPlan:
    upgraded = [name for name, host in histories.items() if host["release_before_upgrade"]]
    if not upgraded:
        fault = "these playbooks have upgraded none of the hosts; use the checkout of the release that the hosts run"
        return RollbackPlan(hosts=[], release=None, faults=[fault])
    release = max((histories[name]["release_before_upgrade"] for name in upgraded), key=ledger_format)
    faults = [
        f"{name} has no files of release {release}, because it was added later or missed an upgrade. Move its guests "
        f"away, run `systemctl disable --now sf.target` there, and add --limit '!{name}'"
        for name, host in histories.items()
        if release != (host["release_before_upgrade"] or host["release"])
    ]
    if ledger_format(release) == FORMAT_WITHOUT_RESTORE:
        faults.append(f"release {release} cannot work on a restored ledger, so there is no way back to it")
    return RollbackPlan(hosts=upgraded, release=release, faults=faults)


def _has_daemons_up(history: Mapping[str, Any]) -> bool:
    return not {"active", "activating"}.isdisjoint(history["daemon_states"].split())


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        functions = (
            wheel_release,
            ledger_format,
            histories_of_run,
            histories_of_loop,
            is_serving,
            is_upgrade,
            release_faults,
            running_hosts,
            rollback_plan,
        )
        return {f"sf_{function.__name__}": function for function in functions}
