"""The checks, one function per section. `path` is the URL path of the claim under test."""

from contextlib import closing
from itertools import product
from typing import Any, Final
from uuid import uuid4

from fleet.loadtest.exercise.harness import Harness, amounts, claims_of, equal
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, Amounts

INVALID_VALUES: Final[dict[str, tuple[Any, ...]]] = {
    "a boolean": (True, False),
    "a negative number": (-1, -(2**63)),
    "a huge number": (2**40 + 1, 2**63, 10**30),
    "a fraction": (1.0, 1.5),
    "a string": ("1", ""),
    "null or a container": (None, [], {}),
}
VERBS: Final = (  # name, method, path suffix, body
    ("show", "GET", "", None),
    ("update", "PUT", "", {"limit_cpus": 0}),
    ("delete", "DELETE", "", None),
    ("events", "GET", "/events", None),
)
OVER_CLAIM: Final = "placement admitted over namespace capacity claim"
DELETED: Final = "namespace claim deleted, capacity returned"


def validation(run: Harness) -> None:
    claims = claims_of(run.first)
    valid = run.claim_request()
    cases = {
        kind: [case for case in product(valid, values) if case != ("expires_in_seconds", None)]  # that means never
        for kind, values in INVALID_VALUES.items()
    }
    cases["an expiry of zero seconds"] = [("expires_in_seconds", 0)]
    cases["an unknown field"] = [("limit_gpus", 1), ("expires_at", "2100-01-01T00:00:00Z")]
    for kind, changes in cases.items():
        with run.check(f"{kind}: 400 that names the field"):
            for field, value in changes:
                run.expect(f"400 invalid_request {field}", "POST", claims, valid | {field: value})
    with run.check("a missing field: 400 that names all missing fields"):
        for field in valid:
            run.expect(f"400 invalid_request {field}", "POST", claims, {k: v for k, v in valid.items() if k != field})
        problem = run.expect("400 invalid_request", "POST", claims, {})
        equal("named fields", sorted(error["field"] for error in problem["errors"]), sorted(valid))
    with run.check("a body that is not an object: 400"):
        for body in ([], [1], "x", 1, None):
            run.expect("400 invalid_request", "POST", claims, body)
    with run.check("invalid requests store nothing"):
        equal("claims", run.admin.get_all(claims), [])


def creation(run: Harness) -> tuple[str, Any]:
    claims = claims_of(run.first)
    key = str(uuid4())
    before = run.claimed()
    with run.check("create: 201 with the requested limits and no usage", required=True):
        path, claim = run.create_claim(run.first, key=key)
        equal("namespace", claim["namespace"], run.first)
        equal("limit_*", amounts("limit", claim), amounts("limit", run.claim_request()))
        equal("used_*", amounts("used", claim), Amounts())
        equal("states", (claim["state"], claim["coverage_state"]), ("created", "active"))
        equal("created_at < expires_at", claim["created_at"] < claim["expires_at"], True)
    with run.check("the cluster's claimed_* rise by the limits"):
        equal("increase", run.claimed() - before, amounts("limit", claim))
    with run.check("the same Idempotency-Key returns the same claim"):
        equal("claim", run.create_claim(run.first, key=key)[0], path)
        equal("claims", len(run.admin.get_all(claims)), 1)
    with run.check("a second claim: 409 claim_exists that names the first"):
        equal("claim", run.expect("409 claim_exists", "POST", claims, run.claim_request())["claim"], claim["uuid"])
        equal("claims", len(run.admin.get_all(claims)), 1)
    with run.check("the create event names the caller"):
        equal("has `by`", bool(run.events(path, "db record created", 1)[0]["by"]), True)
    return path, claim


def over_capacity(run: Harness, path: str, claim: Any) -> None:
    too_much = {name: total + 1 for name, total in run.admin.capacity()[1].items() if total is not None}
    for name in CLUSTER_DIMENSIONS:
        title = f"more {name} than the cluster has: 507 with figures"
        if name not in too_much:
            run.record("skip", title, f"the cluster's {name} are unlimited")
            continue
        with run.check(title):
            body = run.claim_request() | {f"limit_{name}": too_much[name]}
            figure = _exceeded(run.expect("507 claim_capacity", "POST", claims_of(run.second), body), name)
            equal("requested", int(figure["requested"]), too_much[name])
            equal("used + requested > limit", figure["used"] + figure["requested"] > figure["limit"], True)
    with run.check("growing beyond the cluster: 507 and no change"):
        equal("the cluster has a limit", bool(too_much), True)
        for name, amount in too_much.items():
            run.expect("507 claim_capacity", "PUT", path, {f"limit_{name}": amount, "expires_in_seconds": 7200})
        equal("claim", run.read(path), claim)
    with run.check("a refused claim is not stored"):
        equal("claims", run.admin.get_all(claims_of(run.second)), [])


def reads(run: Harness, path: str, claim: Any) -> None:
    other = claims_of(run.second)
    missing = claims_of(f"{run.first}-nowhere")
    with run.check("show and list return the claim as created"):
        equal("shown", run.read(path), claim)
        equal("listed", run.admin.get_all(claims_of(run.first)), [claim])
        equal("listed in another namespace", run.admin.get_all(other), [])
    paths = [f"{base}/{uuid}" for base in (other, missing) for uuid in (claim["uuid"], uuid4(), "not-a-uuid")]
    for verb, method, suffix, body in VERBS:
        with run.check(f"{verb} of another namespace's claim: the same 404 as for a missing claim"):
            _identical([run.expect("404 not_found", method, target + suffix, body) for target in paths])
    with run.check("list and create in a missing namespace: the same 404"):
        listed = run.expect("404 not_found", "GET", missing)
        equal("body", run.expect("404 not_found", "POST", missing, run.claim_request()), listed)
    with run.check("the claim is unchanged"):
        equal("claim", run.read(path), claim)


def permissions(run: Harness, path: str, claim: Any) -> None:
    lists = [claims_of(namespace) for namespace in (run.first, run.second, f"{run.first}-nowhere")]
    items = [f"{base}/{uuid}" for base in lists for uuid in (claim["uuid"], uuid4())]
    key = run.expect("201", "POST", f"/auth/namespaces/{run.first}/keys", {"name": "exercise"})["key"]
    with closing(run.log_in(run.first, key)) as tenant:
        with run.check("a key of the namespace can log in", required=True):
            run.expect("200", "GET", f"/auth/namespaces/{run.first}", by=tenant)
        list_verbs = (("list", "GET", "", None), ("create", "POST", "", run.claim_request()))
        for (verb, method, suffix, body), paths in (*product(list_verbs, [lists]), *product(VERBS, [items])):
            with run.check(f"{verb} as a tenant: the same 403 whether the target exists or not"):
                _identical([run.expect("403 forbidden", method, target + suffix, body, by=tenant) for target in paths])
    with run.check("the claim is unchanged"):
        equal("claim", run.read(path), claim)


def updates(run: Harness, path: str, claim: Any) -> None:
    fields = [f"limit_{name}" for name in CLUSTER_DIMENSIONS]
    changes = {f"update of {field} alone": {field: claim[field] + 1} for field in fields}
    changes["update of the expiry alone"] = {"expires_in_seconds": 7200}
    mixed = {"limit_cpus": 0, "limit_disk_gb": claim["limit_disk_gb"] + 2}
    changes["one limit to zero and one higher"] = mixed
    for title, body in changes.items():
        with run.check(f"{title}: nothing else changes and claimed_* follow", required=True):
            old = claim
            before = run.claimed()
            claim = run.expect("200", "PUT", path, body)
            equal("expires later", claim["expires_at"] > old["expires_at"], "expires_in_seconds" in body)
            changed = {"expires_at": claim["expires_at"]} if "expires_in_seconds" in body else body
            equal("claim", claim, old | changed | {"updated_at": claim["updated_at"]})
            equal("change of claimed_*", run.claimed() - before, amounts("limit", claim) - amounts("limit", old))
    with run.check("an empty or invalid update: 400 and no change"):
        run.expect("400 invalid_request", "PUT", path, {})
        invalid = [("limit_cpus", value) for values in INVALID_VALUES.values() for value in values]
        for field, value in (*invalid, ("uuid", claim["uuid"]), ("used_cpus", 0), ("expires_in_seconds", 0)):
            run.expect(f"400 invalid_request {field}", "PUT", path, {"limit_disk_gb": 9, field: value})
        equal("claim", run.read(path), claim)
    with run.check("each update has an event with the caller and the old and new values"):
        events = run.events(path, "namespace claim changed", len(changes))
        equal("old fields and new values", (sorted(events[-1]["old"]), events[-1]["new"]), (sorted(mixed), mixed))
        equal("all have `by`", all(event["by"] for event in events), True)


def deletion(run: Harness, path: str) -> None:
    claim = run.read(path)
    before = run.claimed()
    with run.check("delete: 200 with the claim's last state", required=True):
        equal("claim", run.expect("200", "DELETE", path), claim)
    with run.check("the cluster's claimed_* fall by the limits"):
        equal("decrease", before - run.claimed(), amounts("limit", claim))
    with run.check("a deleted claim: 404"):
        for _, method, _, body in VERBS[:3]:
            run.expect("404 not_found", method, path, body)
        equal("claims", run.admin.get_all(claims_of(run.first)), [])
    with run.check("the claim's events remain and end with the delete"):
        last = run.admin.get_all(f"{path}/events?newest_first=false")[-1]
        equal("last event", (last["message"], last["payload"].get("claim")), (DELETED, claim["uuid"]))
    with run.check("the namespace's events record both requests and the returned capacity"):
        for message in (*(f"{verb} namespace claim request from REST API" for verb in ("create", "delete")), DELETED):
            run.events(f"/auth/namespaces/{run.first}", message, 1, claim["uuid"])
    with run.check("the ledger agrees with its charges"):
        run.verify_ledger(path)


def drawdown(run: Harness) -> None:
    path, claim = run.create_claim(run.first)
    with run.check("an instance within its namespace's claim: used_* rise by its size", required=True):
        instance = run.create_instance(run.first)
        run.expect_usage(path, run.charge)
    with run.check("an instance within the claim has no warning"):
        run.events(f"/instances/{instance['uuid']}", OVER_CLAIM, 0)
    with run.check("shrinking below the usage: 409 with figures and no change"):
        before = run.read(path)
        body = {"limit_cpus": 0, "limit_disk_gb": 3}
        figure = _exceeded(run.expect("409 claim_below_usage", "PUT", path, body), "cpus")
        equal("limit and used", (figure["limit"], figure["used"]), (0, run.charge.cpus))
        equal("claim", run.read(path), before)
    with run.check("shrinking to the usage while another limit grows: 200"):
        body = {"limit_cpus": run.charge.cpus, "limit_memory_mb": run.charge.memory_mb, "limit_disk_gb": 3}
        updated = run.expect("200", "PUT", path, body)
        equal("limit_*", amounts("limit", updated), amounts("limit", body))
        equal("used_* and expiry", (amounts("used", updated), updated["expires_at"]), (run.charge, claim["expires_at"]))
    _release(run, path, instance)

    run.expect("200", "PUT", path, {"limit_cpus": 0})
    if run.config["CLAIM_ENFORCEMENT"] == "hard":
        with run.check("an instance over the claim (hard): 403 claim_exceeded and no charge"):
            _exceeded(run.create_instance(run.first, "403 claim_exceeded"), "cpus")
            run.expect_usage(path, Amounts())
    else:
        with run.check("an instance over the claim (advisory): admitted and used_* exceed limit_*", required=True):
            instance = run.create_instance(run.first)
            run.expect_usage(path, run.charge)
        owners = {"instance": f"/instances/{instance['uuid']}", "namespace": f"/auth/namespaces/{run.first}"}
        for owner, timeline in owners.items():
            with run.check(f"the {owner} has the warning with its figures"):
                [event] = run.events(timeline, OVER_CLAIM, 1)
                equal("level and namespace", (event["level"], event["namespace"]), ("warning", run.first))
                [figure] = event["claim_dimensions"]
                equal("figures", figure, figure | {"dimension": "cpus", "limit": 0, "used": 0, "requested": 1})
        _release(run, path, instance)
    run.expect("200", "DELETE", path)


def takeover(run: Harness, *, instances: bool, expiry: bool) -> None:
    instance = None
    if instances:
        with run.check("an instance in a namespace without a claim: admitted", required=True):
            instance = run.create_instance(run.second)
    with run.check("a new claim takes over the existing usage", required=True):
        path, claim = run.create_claim(run.second, instances=1)
        equal("used_*", amounts("used", claim), run.charge if instances else Amounts())
    with run.check("the ledger agrees with its charges"):
        run.verify_ledger(path)
    if expiry:
        _expiry(run, path, claim, instance)
    else:
        run.record("skip", "expiry", "--no-expiry")


def _expiry(run: Harness, path: str, claim: Any, instance: Any) -> None:
    seconds = int(run.config["RECONCILE_INTERVAL_SECONDS"]) + run.timeout
    limits = amounts("limit", claim)
    run.say(f"  …     waiting for a pass of the reconciler, at most {seconds:g} s", "dim")
    with run.check("the reconciler expires an overdue claim", required=True):
        before = run.claimed()
        run.expect("200", "PUT", path, {"expires_in_seconds": 1})
        for _ in run.admin.poll("the claim is still active; is sf-reconciler running?", seconds + 1, 0.5):
            claimed = run.claimed()
            expired = run.read(path)
            if expired["coverage_state"] != "active":
                break
            before = claimed  # the last reading that certainly includes the claim
        equal("states", (expired["state"], expired["coverage_state"]), ("created", "expired"))
        equal("limit_*", amounts("limit", expired), limits)
    with run.check("an expired claim holds no capacity"):
        equal("decrease of claimed_*", before - run.claimed(), limits)
        run.expect_usage(path, Amounts())
    with run.check("the claim and its namespace have an expiry event with the usage"):
        for timeline in (path, f"/auth/namespaces/{run.second}"):
            [event] = run.events(timeline, "namespace claim expired, usage folded", 1, claim["uuid"])
            equal("used_*", amounts("used", event), amounts("used", claim))
    with run.check("update of an expired claim: 409 claim_not_active"):
        for body in ({"expires_in_seconds": 3600}, {"limit_cpus": limits.cpus + 1}, {"limit_cpus": 0}):
            run.expect("409 claim_not_active", "PUT", path, body)
        equal("claim", run.read(path), expired)
    if instance:
        _release(run, path, instance)
        with run.check("an instance after the expiry is charged to the cluster", required=True):
            instance = run.create_instance(run.second)
            run.expect_usage(path, Amounts())
            run.events(f"/instances/{instance['uuid']}", OVER_CLAIM, 0)
            run.verify_ledger(path)
    with run.check("a replacement claim: 201 with a new uuid and the existing usage", required=True):
        new_path, new = run.create_claim(run.second)
        equal("has a new uuid", new_path != path, True)
        equal("used_*", amounts("used", new), amounts("used", claim))
    with run.check("the expired claim stays listed"):
        listed = [(entry["uuid"], entry["coverage_state"]) for entry in run.admin.get_all(claims_of(run.second))]
        equal("claims", listed, [(new["uuid"], "active"), (claim["uuid"], "expired")])
    with run.check("deleting the expired claim returns no capacity"):
        before = run.claimed()
        equal("claim", run.expect("200", "DELETE", path), expired)
        equal("claimed_*", run.claimed(), before)
    with run.check("the replacement and its instance can be deleted"):
        run.expect("200", "DELETE", new_path)
        run.verify_ledger(path, new_path)
        if instance:
            run.delete_instance(instance)


def deleted_namespace(run: Harness) -> None:
    delay = int(run.config["CLEANER_DELAY_SECONDS"])
    namespace = run.create_namespace("c")
    path, claim = run.create_claim(namespace)
    if delay > run.timeout:
        run.expect("200", "DELETE", path)  # otherwise it would hold capacity after the run
    readings = [run.claimed()]
    with run.check("create and update in a deleted namespace: 404", required=True):
        run.expect("204", "DELETE", f"/auth/namespaces/{namespace}")
        run.expect("404 not_found", "POST", claims_of(namespace), run.claim_request())
        run.expect("404 not_found", "PUT", path, {"limit_cpus": 0})
    title = "its capacity returns after CLEANER_DELAY_SECONDS"
    if delay > run.timeout:
        run.record("skip", title, f"that is {delay} s here: more than --timeout {run.timeout:g}")
        return
    run.say(f"  …     waiting for the capacity of a deleted namespace, at most {delay + run.timeout:g} s", "dim")
    with run.check(title):
        for _ in run.admin.poll("claimed_* have not fallen by the limits", delay + run.timeout, 0.25):
            readings.append(run.claimed())
            # Other claims may change meanwhile, so a drop since the previous reading also counts.
            if readings[-1] + amounts("limit", claim) in (readings[0], readings[-2]):
                break


def _release(run: Harness, path: str, instance: Any) -> None:
    with run.check("the ledger agrees with its charges"):
        run.verify_ledger(path)
    with run.check("used_* are zero after the instance is deleted", required=True):
        run.delete_instance(instance)
        run.expect_usage(path, Amounts())
        run.verify_ledger(path)


def _exceeded(problem: Any, dimension: str) -> Any:
    """Expect that only `dimension` is exceeded, and return its figures."""
    figures = {figure["dimension"]: figure for figure in problem["dimensions"] if figure["exceeded"]}
    equal("exceeded dimensions", list(figures), [dimension])
    return figures[dimension]


def _identical(bodies: list[Any]) -> None:
    for body in bodies:
        equal("body", body, bodies[0])
