"""Assertions, result recording and clean-up for the checks. A failed assertion raises `Unexpected`."""

import itertools
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final
from uuid import UUID, uuid4

from fleet.cli.outcome import CliRefusal, Unexpected
from fleet.cli.printing.output import OutputFormat, console, echo
from fleet.cli.session import CliContext
from fleet.client import ApiError, ClientError, Response, UnexpectedResponse
from fleet.loadtest.client import AdminClient
from fleet.loadtest.live import ApiTarget, in_real_time
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, Amounts
from fleet.simulation.driver import LoadDriver
from fleet.simulation.scenario import Arrival, InstanceShape

MALFORMED: Final = (LookupError, TypeError, ValueError, AttributeError)  # from reading a response of the wrong form
INSTANCE: Final = (1, 64, 1)  # CPUs, MiB of memory, GiB of disk
CLAIM_FIELDS: Final = {"uuid", "namespace", "state", "coverage_state", "expires_at", "created_at", "updated_at"}
IN_FLIGHT_SECONDS: Final = 5.0


class SectionAborted(Exception):
    """A check failed that the rest of its section depends on."""


def equal(label: str, actual: object, expected: object) -> None:
    if actual != expected or type(actual) is not type(expected):
        raise Unexpected(f"{label}: expected {expected}, got {actual}")


def expect_outcome(label: str, answer: Response, outcome: str) -> None:
    """`outcome` is `STATUS`, or `STATUS CODE [FIELD]` for an error."""
    status, *problem = outcome.split()
    if answer.status != int(status) or (problem and answer.body.get("code") != problem[0]):
        raise Unexpected(f"{label}: expected {outcome}, got {answer.status} {str(answer.body)[:300]}")
    if problem:
        equal(f"{label}: the status in the body", answer.body["status"], answer.status)
        equal(f"{label}: has a detail", bool(answer.body["detail"]), True)
        for field in problem[1:]:
            equal(f"{label}: names {field}", field in [error["field"] for error in answer.body["errors"]], True)


def amounts(prefix: str, fields: Mapping[str, Any]) -> Amounts:
    """Read `limit_*`, `used_*` or `claimed_*`."""
    values = [fields[f"{prefix}_{name}"] for name in CLUSTER_DIMENSIONS]
    equal(f"the types of {prefix}_*", set(map(type, values)), {int})
    return Amounts(*values)


def claims_of(namespace: str) -> str:
    return f"/auth/namespaces/{namespace}/claims"


class Harness:
    """Creates everything in its own namespaces.

    An entry in `signals` stops the run between two calls, never during one: an aborted request could still create
    something after the clean-up.
    """

    def __init__(self, cli: CliContext, timeout: float, signals: list[int]) -> None:
        self.timeout = timeout
        self.prefix = f"exercise-claims-{secrets.token_hex(4)}"
        self.results: list[dict[str, Any]] = []
        self._cli = cli
        self._signals = signals
        self._section = ""
        self._namespaces: dict[str, bool] = {}  # whether the create was answered
        self.admin = AdminClient.from_env(
            url=cli.url,
            namespace=cli.namespace,
            key_file=cli.key_file,
            ca_file=cli.ca_file,
            environ=cli.environ,
            sleep=self._sleep,
        )
        target = ApiTarget(self.admin, {}, timeout)
        self._driver = LoadDriver(target, target.tally)
        self._indexes = itertools.count()

    def log_in(self, namespace: str, key: str) -> AdminClient:
        return AdminClient(self._cli.url, namespace, key, self._cli.ca_file, sleep=self._sleep)

    def prepare(self, *, instances: bool) -> None:
        """Read the settings and create two namespaces. Raises `CliRefusal` if the checks cannot run on this cluster."""
        try:
            answer = self.admin.send("GET", "/admin/config")
            if not answer.ok:
                problem = answer.body if isinstance(answer.body, dict) else {}  # a proxy may answer with text
                raise CliRefusal({"code": "unexpected", "detail": answer.sentence(), **problem})
            self.config = {entry["key"]: entry["value"] for entry in answer.body["items"]}
            self.charge = Amounts(*INSTANCE) + Amounts(memory_mb=int(self.config["INSTANCE_OVERHEAD_MB"]))
            if not self.admin.get("/admin/cluster-capacity")["counted_nodes"]:
                raise CliRefusal({"code": "not_enough_room", "detail": "no active node has published a sample"})
            used, self.total = self.admin.capacity()
            charges = 7 if instances else 6  # two claims of up to three instances
            for name, limit in self.total.items():
                needed = charges * getattr(self.charge, name)
                if limit is not None and limit - used[name] < needed:
                    detail = f"the cluster has {max(0, limit - used[name])} {name} left, and the checks need {needed}"
                    raise CliRefusal({"code": "not_enough_room", "detail": detail})
            answer = self.admin.send("POST", "/admin/ledger/verify")
            self._was_consistent = answer.ok and all(
                difference["row"] != "cluster" for difference in answer.body["differences"]
            )
        except MALFORMED as error:
            detail = f"{self._cli.url} does not answer as fleet does: {error!r}"
            raise CliRefusal({"code": "unexpected", "detail": detail}) from None
        self.first = self.create_namespace("a")
        self.second = self.create_namespace("b")

    def say(self, text: str, style: str = "") -> None:
        if self._cli.output.form is not OutputFormat.SIMPLE:
            echo(console(error=not self._cli.output.is_human), text, style, hang=6)

    def record(self, result: str, name: str, detail: str = "", seconds: float = 0.0) -> None:
        outcome = {"result": result, "detail": detail, "seconds": round(seconds, 3)}
        self.results.append({"section": self._section, "name": name, **outcome})
        style = {"pass": "green", "FAIL": "bold red", "skip": "dim"}[result]
        self.say(f"  {result}  {name}\n        {detail}".rstrip(), style)
        if self._cli.output.form is OutputFormat.SIMPLE:
            print(f"{result},{self._section},{name}", flush=True)  # names contain no commas

    def section(self, name: str, checks: Callable[..., Any], *arguments: Any, **options: bool) -> Any:
        """Return the result of `checks(self, …)`, or None if it was aborted."""
        self._section = name
        self.say(f"\n{name}", "bold")
        with suppress(SectionAborted), self.check(""):
            return checks(self, *arguments, **options)
        return None

    @contextmanager
    def check(self, name: str, *, required: bool = False) -> Iterator[None]:
        """Record a check; one without a name only if it fails. A failed `required` check aborts its section."""
        started = time.monotonic()
        try:
            yield
        except (Unexpected, ApiError, UnexpectedResponse, *MALFORMED) as error:
            detail = f"malformed response: {error!r}" if isinstance(error, MALFORMED) else str(error)
            self.record("FAIL", name or "a step between checks", detail, time.monotonic() - started)
            if required:
                raise SectionAborted from error
        else:
            if name:
                self.record("pass", name, "", time.monotonic() - started)

    def expect(
        self, outcome: str, method: str, path: str, body: Any = None, *, key: str = "", by: AdminClient | None = None
    ) -> Any:
        """Send a request, check its `outcome`, and return the response body."""
        self._sleep(0)
        answer = (by or self.admin).send(
            method, path, body, idempotency_key=key or (str(uuid4()) if outcome == "201" else "")
        )
        label = f"{method} {path} {body or ''}".strip()
        expect_outcome(label, answer, outcome)
        if answer.ok and "/claims" in path:
            equal(f"{label}: missing fields", sorted(CLAIM_FIELDS - set(answer.body)), [])
            UUID(answer.body["uuid"])
            for prefix in ("limit", "used"):
                amounts(prefix, answer.body)
            if answer.body.get("warnings"):  # they are about this request, so a later read has none
                return answer.body | {"warnings": []}
        return answer.body

    def claim_request(self, instances: int = 2) -> dict[str, int]:
        limits = {f"limit_{name}": instances * getattr(self.charge, name) for name in CLUSTER_DIMENSIONS}
        return limits | {"expires_in_seconds": 3600}

    def create_claim(self, namespace: str, instances: int = 2, key: str = "") -> tuple[str, Any]:
        """Return the new claim's path and body."""
        claim = self.expect("201", "POST", claims_of(namespace), self.claim_request(instances), key=key)
        return f"{claims_of(namespace)}/{claim['uuid']}", claim

    def read(self, path: str) -> Any:
        return self.expect("200", "GET", path)

    def expect_usage(self, claim: str, expected: Amounts) -> None:
        equal("used_*", amounts("used", self.read(claim)), expected)

    def claimed(self) -> Amounts:
        return amounts("claimed", self.read("/admin/cluster-capacity"))

    def events(self, path: str, message: str, count: int, claim: str = "") -> list[Any]:
        """Expect `count` events with a message, optionally about one claim. Return their payloads with `level`."""
        events = self.admin.get_all(f"{path}/events?newest_first=false")
        found = [event["payload"] | {"level": event["level"]} for event in events if event["message"] == message]
        found = [payload for payload in found if not claim or payload.get("claim") == claim]
        equal(f"events {message!r} of {path}", len(found), count)
        return found

    def verify_ledger(self, *claims: str) -> None:
        """Expect no difference in the cluster's row and these claims, unless there was one before the run."""
        if self._was_consistent:
            rows = {"cluster", *(f"claim {path.rpartition('/')[2]}" for path in claims)}
            equal(
                "differences",
                [difference for difference in self.admin.ledger_differences() if difference["row"] in rows],
                [],
            )

    def create_instance(self, namespace: str, outcome: str = "201") -> Any:
        self._sleep(0)
        index = next(self._indexes)
        task = Arrival(index, 0, InstanceShape("", *INSTANCE), name=f"exercise-{index}", namespace=namespace)
        answer = in_real_time(self._driver.create(task)).detail
        expect_outcome(f"create of an instance in {namespace}", answer, outcome)
        return answer.body

    def delete_instance(self, instance: Mapping[str, Any]) -> None:
        [task] = [task for task, placed in self._driver.placed.items() if placed.detail.body == instance]
        in_real_time(self._driver.delete(task))
        self.admin.await_deleted(instance["uuid"], self.timeout)

    def create_namespace(self, suffix: str) -> str:
        name = f"{self.prefix}-{suffix}"
        self._sleep(0)
        self._namespaces[name] = False
        self.expect("201", "POST", "/auth/namespaces", {"name": name})
        self._namespaces[name] = True
        return name

    def clean_up(self) -> list[str]:
        """Remove the namespaces and their contents within the timeout, despite errors and signals. Return the rest."""
        self._signals = []
        started = time.monotonic()
        minimum = 0.0 if all(self._namespaces.values()) else IN_FLIGHT_SECONDS  # an unanswered create may yet succeed
        while True:
            left: list[str] = []
            for namespace in self._namespaces:
                try:
                    left += self._remove(namespace)
                except (ClientError, Unexpected, *MALFORMED) as error:
                    left.append(f"namespace {namespace} and its contents: {error}")
            self.admin.close()
            if time.monotonic() - started >= (self.timeout if left else min(minimum, self.timeout)):
                return left
            time.sleep(0.25)

    def _remove(self, namespace: str) -> list[str]:
        def delete(path: str) -> str | None:
            answer = self.admin.send("DELETE", path)
            return None if answer.ok or answer.status == 404 else answer.sentence()

        path = f"/auth/namespaces/{namespace}"
        left = []
        if self.admin.send("GET", path).status == 404:
            return []
        # Listing also finds objects whose create response was lost.
        for claim in self.admin.get_all(f"{path}/claims"):
            error = delete(f"{path}/claims/{claim['uuid']}")
            if error:
                left.append(f"claim {claim['uuid']} of {namespace}: {error}")
        for instance in self.admin.get_all(f"/instances?namespace={namespace}"):
            error = None if instance["state"] == "deleting" else delete(f"/instances/{instance['uuid']}")
            left.append(f"instance {instance['uuid']} of {namespace} on {instance['node']}: {error or 'deleting'}")
        if left:
            return [*left, f"namespace {namespace}"]
        error = delete(path)
        return [f"namespace {namespace}: {error}"] if error else []

    def _sleep(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while not self._signals:
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                return
            time.sleep(min(0.1, remaining))
        raise KeyboardInterrupt
