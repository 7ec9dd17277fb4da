"""The syntax of placement rules. Parsing stops at the first rule or level too many, so its cost is bounded.

placement_rules = [node, ...]                all must hold
node            = rule | {"any_of": [node, ...]} | {"all_of": [node, ...]}
rule            = {"resource": …, "operator": …, "tags": {key: value, ...}, "within": key}
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice
from typing import Any

from fleet.model.input_errors import Findings, invalid, kind_of, path_part, quoting_hint, shown

RULES_MAX = 16  # per request, including those in groups
GROUP_DEPTH_MAX = 5
RULE_TAGS_MAX = 32
TAG_KEY_MAX = 128
TAG_VALUE_MAX = 1000


class Resource(StrEnum):
    METAL_SERVER = "metal_server"  # the node's labels
    VIRTUAL_MACHINE = "virtual_machine"  # the tags of each instance on the node


class Operator(StrEnum):
    HAS = "has"  # one resource has all the pairs
    HAS_NOT = "has_not"


@dataclass(frozen=True, slots=True)
class Rule:
    resource: Resource
    operator: Operator
    tags: Mapping[str, str]
    within: str | None = None  # a label key: look at the instances of all nodes that share the candidate's value

    def __hash__(self) -> int:
        return hash((self.resource, self.operator, frozenset(self.tags.items()), self.within))


@dataclass(frozen=True, slots=True)
class AnyOf:
    nodes: tuple["Node", ...]


@dataclass(frozen=True, slots=True)
class AllOf:
    nodes: tuple["Node", ...]


Node = Rule | AnyOf | AllOf


def leaves(nodes: tuple[Node, ...]) -> Iterator[Rule]:
    for node in nodes:
        if isinstance(node, Rule):
            yield node
        else:
            yield from leaves(node.nodes)


def within_keys(nodes: tuple[Node, ...]) -> tuple[str, ...]:
    return tuple(sorted({rule.within for rule in leaves(nodes) if rule.within is not None}))


def instance_pairs(nodes: tuple[Node, ...]) -> tuple[tuple[str, str], ...]:
    """Return the distinct instance tags that the rules test."""
    rules = (rule for rule in leaves(nodes) if rule.resource is Resource.VIRTUAL_MACHINE)
    return tuple(dict.fromkeys(pair for rule in rules for pair in rule.tags.items()))


def node_keys(nodes: tuple[Node, ...]) -> tuple[str, ...]:
    """Return the distinct label keys that the rules read, including those in `within`."""
    keys = {key for rule in leaves(nodes) if rule.resource is Resource.METAL_SERVER for key in rule.tags}
    return tuple(sorted(keys.union(within_keys(nodes))))


def rules_form(nodes: tuple[Node, ...]) -> list[dict[str, Any]]:
    """Return the JSON form: the inverse of `parse_rules`."""
    forms: list[dict[str, Any]] = []
    for node in nodes:
        if isinstance(node, Rule):
            form = {"resource": str(node.resource), "operator": str(node.operator), "tags": dict(node.tags)}
            forms.append(form if node.within is None else {**form, "within": node.within})
        else:
            forms.append({"any_of" if isinstance(node, AnyOf) else "all_of": rules_form(node.nodes)})
    return forms


def tag_problem(key: str, value: str) -> str | None:
    if not key:
        return "a tag needs a key"
    if len(key) > TAG_KEY_MAX:
        return f"the key {shown(key)} has {len(key)} characters, a key takes at most {TAG_KEY_MAX}"
    if "=" in key:
        return f"the key {shown(key)} must not contain '='"
    if len(value) > TAG_VALUE_MAX:
        return f"the value of key {shown(key)} has {len(value)} characters, a value takes at most {TAG_VALUE_MAX}"
    return None


def trim_tags(given: Mapping[Any, Any]) -> tuple[dict[str, str], list[tuple[str, str]]]:
    """Return the tags without surrounding white space, and their problems as (key, message)."""
    tags = {}
    problems = []
    for raw, value in given.items():
        key = str(raw).strip()
        if not isinstance(raw, str):
            problem: str | None = f"tag keys must be strings, not {kind_of(raw)}{quoting_hint(raw)}"
        elif not isinstance(value, str):
            remedy = '; write "" for an empty one' if value is None else quoting_hint(value)
            problem = f"tag values must be strings; the value of key {shown(key)} is {kind_of(value)}{remedy}"
        elif key in tags:
            problem = f"the key {shown(key)} is repeated: white space at its ends does not count"
        else:
            tags[key] = value.strip()
            problem = tag_problem(key, tags[key])
        if problem:
            problems.append((key, problem))
    return tags, problems


def parse_rules(value: object, path: str = "placement_rules") -> tuple[Node, ...]:
    """Parse the field at `path`, or raise InvalidRequest with all its problems. A parsed tree is returned as it is."""
    if value is None or (isinstance(value, tuple) and all(isinstance(node, Node) for node in value)):
        return value or ()
    if not isinstance(value, list):
        raise invalid(path, f"rules must be a list, not {kind_of(value)}")
    parser = _TreeParser(path)
    tree = parser.parse_list(value, path, depth=0)
    parser.findings.finish()
    return tree


class _TreeParser:
    """An invalid node is recorded in `findings` and parsed as None."""

    def __init__(self, root: str) -> None:
        self.findings = Findings()
        self._root = root
        self._rules = 0

    def parse_list(self, items: list[Any], path: str, depth: int) -> tuple[Node, ...]:
        nodes = (self._parse_node(item, f"{path}[{at}]", depth) for at, item in enumerate(items))
        return tuple(node for node in nodes if node is not None)

    def _parse_node(self, item: object, path: str, depth: int) -> Node | None:
        if not isinstance(item, dict):
            self.findings.add(path, f"must be an object, a rule or a group, not {kind_of(item)}")
            return None
        if not all(isinstance(key, str) for key in item):
            self.findings.add(path, "must be an object with strings as keys")
            return None
        if "any_of" in item or "all_of" in item:
            return self._parse_group(item, path, depth + 1)
        self._rules += 1
        if self._rules > RULES_MAX:
            self.findings.add(self._root, f"takes at most {RULES_MAX} rules, also in groups; {path} is one too many")
            self.findings.finish()
        return _parse_rule(item, path, self.findings)

    def _parse_group(self, item: dict[str, Any], path: str, depth: int) -> Node | None:
        word, members = next(iter(item.items()))
        if len(item) > 1:
            keys = ", ".join(map(shown, islice(item, 3)))
            self.findings.add(path, f"a group has exactly one key, any_of or all_of; found {keys}")
        elif depth > GROUP_DEPTH_MAX:
            self.findings.add(f"{path}.{word}", f"groups nest at most {GROUP_DEPTH_MAX} deep")
        elif not isinstance(members, list) or not members:
            self.findings.add(f"{path}.{word}", "must be a list with at least one rule or group")
        else:
            nodes = self.parse_list(members, f"{path}.{word}", depth)
            return AnyOf(nodes) if word == "any_of" else AllOf(nodes)
        return None


def _parse_rule(item: dict[str, Any], path: str, findings: Findings) -> Rule | None:
    if unknown := item.keys() - {"resource", "operator", "tags", "within"}:
        problem = f"unknown field {shown(min(unknown))}; a rule has resource, operator, tags and may have within"
        findings.add(f"{path}.{path_part(min(unknown))}", problem)
    for name, choices in (("resource", list(Resource)), ("operator", list(Operator))):
        if name not in item:
            findings.add(path, f"a rule needs {name}")
        elif item[name] not in choices:
            given = shown(item[name]) if isinstance(item[name], str) else kind_of(item[name])
            findings.add(f"{path}.{name}", f"{name} must be one of {', '.join(choices)}, not {given}")

    tags = item.get("tags", {})
    if "tags" not in item:
        findings.add(path, "a rule needs tags")
    elif not isinstance(tags, dict) or not 1 <= len(tags) <= RULE_TAGS_MAX:
        findings.add(f"{path}.tags", f"must be an object with at least one key and at most {RULE_TAGS_MAX} tags")
    else:
        tags, problems = trim_tags(tags)
        for _, problem in problems:
            findings.add(f"{path}.tags", problem)

    within = item.get("within")
    if isinstance(within, str):
        within = within.strip()
        if item.get("resource") == Resource.METAL_SERVER:
            findings.add(f"{path}.within", "only a virtual_machine rule takes within; leave it out")
        if tag_problem(within, ""):
            findings.add(f"{path}.within", f"within takes a host tag key of 1 to {TAG_KEY_MAX} characters without '='")
    elif within is not None:
        findings.add(f"{path}.within", f"within must be a host tag key, such as 'rack', or null, not {kind_of(within)}")
    return None if findings.problems else Rule(Resource(item["resource"]), Operator(item["operator"]), tags, within)
