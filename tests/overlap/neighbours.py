"""Instances that avoid a tag, and the check of what arrives beside them. It uses none of the product's formulas."""

import json

NOISY = {"tags": {"role": "noisy"}}
SHY = {"placement_rules": [{"resource": "virtual_machine", "operator": "has_not", "tags": NOISY["tags"]}]}
KINDS = {"noisy": NOISY, "shy": SHY, "replica": NOISY | SHY}
CHARGES = """SELECT c.instance_uuid AS uuid, c.node_id, c.namespace, i.name, i.request
    FROM charges c JOIN instances i ON i.uuid = c.instance_uuid WHERE i.state NOT IN ('deleting', 'deleted')"""
EVENTS = "SELECT COUNT(*) FROM events WHERE object_id = ? AND message = ? AND payload ->> 'instance' = ?"


class Arrivals:
    def __init__(self, db) -> None:
        self._db = db
        self._noisy: set[tuple[str, int, str]] = set()  # uuid, node and namespace
        self._shy: set[tuple[str, int, str]] = set()
        self._decisions: set[str] = set()

    def problem(self) -> str | None:
        """Judge the placements since the last call."""
        noisy = set()
        shy = set()
        names = {}
        for row in self._db.rows(CHARGES):
            request = json.loads(row["request"])
            names[row["uuid"]] = row["name"]
            if request.get("tags", {}).get("role") == "noisy":
                noisy.add((row["uuid"], row["node_id"], row["namespace"]))
            if request.get("placement_rules") == SHY["placement_rules"]:
                shy.add((row["uuid"], row["node_id"], row["namespace"]))
        problems = []
        decisions = self._db.rows("SELECT * FROM decisions WHERE outcome = 'placed'") if noisy else []
        for decision in (decision for decision in decisions if decision["id"] not in self._decisions):
            self._decisions.add(decision["id"])
            arrived = (decision["instance_uuid"], decision["node_id"], decision["namespace"])
            if arrived not in noisy - self._noisy or "noisy" not in decision["request"]:
                continue
            for watcher in shy & self._shy:
                others = {other for other in noisy | self._noisy if other[1:] == arrived[1:]} - {arrived, watcher}
                if watcher[1:] == arrived[1:] and not others and (problem := self._of_break(decision, watcher[0])):
                    problems.append(f"{names[arrived[0]]} arrived beside {names[watcher[0]]} {problem}")
        self._noisy = noisy
        self._shy = shy
        return next(iter(problems), None)

    def _of_break(self, decision, watcher: str) -> str | None:
        is_named = "node" in json.loads(decision["request"]).get("placement", {})
        if decision["reason"] in {"migrate", "resize"} and not is_named:
            return "by fleet's choice"
        uuid = decision["instance_uuid"]
        on_cause = self._db.rows(EVENTS, uuid, "instance breaks a constraint of a neighbour", watcher)
        on_watcher = self._db.rows(EVENTS, watcher, "constraint broken by a neighbour", uuid)
        return None if on_cause[0][0] and on_watcher[0][0] else "without an event on both"
