"""Every remedy of a random refusal works. `FLEET_TEST_SEED` sets the first fleet of the long run."""

import json
import os
import random
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import closing

import pytest

from fleet.ledger.db.database import Database
from tests.deploy.roots import REPOSITORY
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.services import crowded_fleets
from tests.support.services.remedy_trials import TENANTS, Trial, serving, try_remedies

BEFORE_REHEARSALS = "3d2efa15"  # its remedies were verified by a decision alone
REMEDIES = 2000
FLEETS_MAX = 200


@pytest.fixture
def site(tmp_path):
    with closing(Database(f"sqlite:///{tmp_path}/empty.db")) as db:
        migrate_quickly(db)
    with serving(shutil.copy(tmp_path / "empty.db", tmp_path / "ledger.db")) as site:
        yield site


def refusals_of(site, folder, seed, requests, limited=()):
    """Return the refused requests to one fleet, each with the trials of its remedies. `fleet.db` keeps the fleet."""
    draw = random.Random(seed)
    site.draw.seed(f"the API of {seed}")
    site.load(folder / "empty.db")
    guests = crowded_fleets.build(site, draw)
    for namespace in limited:
        crowded_fleets.add_quota(site, draw, namespace)
    site.save(folder / "fleet.db")
    site.load(folder / "fleet.db")
    asked = [crowded_fleets.request(draw, guests) for _ in range(requests)]
    tried = [(request, try_remedies(site, request)) for request in asked]
    return [(request, trials) for request, trials in tried if trials is not None]


def failures_of(refusals):
    return [(request, trial) for request, trials in refusals for trial in trials if trial.failure]


def figures_of(refusals):
    return Counter(
        refusals=len(refusals),
        helped=sum(1 for _, trials in refusals if any(trial.failure is None for trial in trials)),
        remedies=sum(len(trials) for _, trials in refusals),
        failed=len(failures_of(refusals)),
    )


@pytest.mark.system
@pytest.mark.parametrize(("seed", "limited"), [(0, ()), (1, ()), (2, TENANTS), (3, TENANTS)])
def test_remedies_work(site, tmp_path, monkeypatch, seed, limited):
    for module in ("survival_proof", "survival_forecast"):  # no proof is late on a busy machine
        monkeypatch.setattr(f"fleet.services.scheduling.{module}.PLANNING_SECONDS", 600)

    refusals = refusals_of(site, tmp_path, seed, requests=12, limited=limited)

    assert failures_of(refusals) == []
    assert figures_of(refusals)["remedies"] > 0


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_all_remedies_work_and_no_fewer_refusals_have_one(site, tmp_path):
    folder = tmp_path / "earlier"
    archive = ("git", "-C", REPOSITORY, "archive", "--output", f"{folder}.zip", BEFORE_REHEARSALS, "src", "tests")
    if not shutil.which("git") or subprocess.run(archive, check=False).returncode:
        pytest.skip(f"git lacks the commit {BEFORE_REHEARSALS}")
    shutil.unpack_archive(f"{folder}.zip", folder)
    ledger = shutil.copy(tmp_path / "empty.db", tmp_path / "earlier.db")
    command = [sys.executable, "-P", REPOSITORY / "tests/support/services/remedy_trials.py", ledger]
    environment = {**os.environ, "PYTHONPATH": f"{folder}/src:{folder}"}  # with the set-up code of that commit
    first_seed = int(os.environ.get("FLEET_TEST_SEED", "0"))
    now = []
    earlier = []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as peer:
        for seed in range(first_seed, first_seed + FLEETS_MAX):
            refusals = refusals_of(site, tmp_path, seed, requests=30)
            requests = [request for request, _ in refusals]
            print(json.dumps([str(tmp_path / "fleet.db"), requests]), file=peer.stdin, flush=True)
            for request, trials in zip(requests, json.loads(peer.stdout.readline()), strict=True):
                if trials is not None:
                    earlier.append((request, list(map(Trial._make, trials))))
            now += refusals
            print(f"fleet {seed}: {dict(figures_of(refusals))}", *failures_of(refusals), sep="\n", flush=True)
            if figures_of(now)["remedies"] >= REMEDIES:
                break

    print("changes:", Counter(change for _, trials in now for trial in trials for change in set(trial.changes)))
    for kind in ("create", "resize", "migrate", "disk"):
        ours, theirs = (figures_of([entry for entry in run if entry[0].kind == kind]) for run in (now, earlier))
        print(f"{kind}: {dict(ours)}; at {BEFORE_REHEARSALS}: {theirs['helped']} of {theirs['refusals']} helped")
    assert failures_of(now) == []
    assert figures_of(now)["remedies"] >= REMEDIES
    assert figures_of(now)["helped"] >= figures_of(earlier)["helped"]
