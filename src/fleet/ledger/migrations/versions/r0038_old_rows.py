"""Give the rows of earlier releases today's form. Each step says what a release wrote, and is safe to repeat.

The hashes and checks here are copies, because this revision must give the same result after the originals change.
No step changes `updated_at` of an instance whose state stays, because nothing has happened to that instance.
"""

import hashlib
import re
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any

from alembic import op
from sqlalchemy import inspect, text

from fleet.ledger.migrations.rewriting import Row, batches, encoded, rewrite

revision = "r0038"
down_revision = "r0037"

PORT_MAX = 65_535
REPORTED = "guest IS NOT NULL"
MOVE_COUNT = "(SELECT COUNT(*) FROM task_moves m WHERE m.task_id = tasks.id) AS move_count"

Tag = tuple[str, str | None]  # None matches any value


def upgrade() -> None:
    _record_finished_deletes()
    _list_rule_watches()
    _name_holders_of_reservations()
    _remove_supplies_of_removed_nodes()
    _give_arm64_images_uefi()
    _detach_own_schedules()
    rewrite("instances", _guest, key=("uuid",), columns=("origin",), documents=("guest", "request"), where=REPORTED)
    rewrite("instances", _sent_to_sf, key=("uuid",), documents=("shakenfist_request",))
    rewrite("tasks", _task, key=("id",), columns=("kind", "node", MOVE_COUNT), documents=("details", "params"))
    rewrite("disk_snapshots", _links, key=("uuid",), columns=("state",), documents=("links",))


def _record_finished_deletes() -> None:
    """0.3.0 carried out a delete that 0.4.0 had queued behind a copy, but left the state of the instance as it was."""
    deleted_at = """(SELECT MAX(o.finished_at) FROM operations o WHERE o.instance_uuid = instances.uuid
        AND o.kind = 'delete' AND o.state = 'done' AND INSTR(o.params, 'awaited_copies') > 0)"""
    rewrite(
        "instances",
        lambda row: {
            "state": "deleted",
            "sleeping": False,
            "pause_reason": None,
            "panicked": False,
            "error": None,
            "updated_at": row["deleted_at"],
        },
        key=("uuid",),
        columns=(f"{deleted_at} AS deleted_at",),
        where=f"""state IN ('running', 'stopped')
            AND NOT EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = instances.uuid)
            AND {deleted_at} IS NOT NULL""",
    )


def _list_rule_watches() -> None:
    """0.1.0 wrote no `rule_watches`. The column `watches_listed` told its instances from those that have the rows."""
    conn = op.get_bind()
    if "watches_listed" not in {column["name"] for column in inspect(conn).get_columns("instances")}:
        return
    verb = "INSERT OR IGNORE" if conn.dialect.name == "sqlite" else "INSERT IGNORE"
    insert = text(
        f"{verb} INTO rule_watches (tag_digest, within_label, instance_uuid) VALUES (:digest, :within, :uuid)"
    )
    unlisted = "watches_listed = 0 AND state <> 'deleted'"
    for rows in batches("instances", key=("uuid",), columns=("namespace",), documents=("request",), where=unlisted):
        watches = [
            {"digest": min(_tag_digest(row["namespace"], tag) for tag in tags), "within": within, "uuid": row["uuid"]}
            for row in rows
            for tags, within in _searches(row["request"])
        ]
        if watches:
            conn.execute(insert, watches)
    op.drop_index("ix_instances_namespace_state_watches_listed", "instances")
    op.drop_column("instances", "watches_listed")


def _searches(request: Row) -> Iterator[tuple[list[Tag], str]]:
    """Yield the tags that each constraint looks for on other instances, with the label of its topology."""
    yield from _searches_of_rules(request.get("placement_rules") or ())
    affinity = request.get("affinity") or (request.get("metadata") or {}).get("affinity")
    if not isinstance(affinity, dict):  # builds before 0.1.0-preview did not check the metadata
        return
    for name in ("require_with_tag", "require_without_tag"):
        entries = affinity.get(name)
        for entry in entries if isinstance(entries, list) else ():
            key, equals, value = str(entry).partition("=")
            yield [(key.strip(), value.strip() if equals else None)], ""


def _searches_of_rules(rules: Any) -> Iterator[tuple[list[Tag], str]]:
    for rule in rules:
        if "resource" not in rule:
            yield from _searches_of_rules(rule.get("any_of") or rule["all_of"])
        elif rule["resource"] == "virtual_machine":
            yield list(rule["tags"].items()), rule.get("within") or ""


def _tag_digest(namespace: str, tag: Tag) -> str:
    return hashlib.blake2b(str(encoded([namespace, *tag])).encode(), digest_size=16).hexdigest()


def _name_holders_of_reservations() -> None:
    """0.1.0 named no operation in an incoming charge, and replaced a move when it fenced the source.

    The holder is then the newest open move: an instance has one reservation at a time, so an older move has settled
    and only finishes its resize.
    """
    open_moves = """SELECT o.uuid FROM operations o WHERE o.instance_uuid = charges.instance_uuid
        AND o.kind IN ('migrate', 'evacuate') AND o.finished_at IS NULL"""
    rewrite(
        "charges",
        lambda row: {"operation_uuid": row["newest"]} if row["newest"] else None,
        key=("id",),
        columns=(f"({open_moves} ORDER BY o.created_at DESC, o.uuid DESC LIMIT 1) AS newest",),
        where=f"role = 'incoming' AND NOT EXISTS ({open_moves} AND o.uuid = charges.operation_uuid)",
    )


def _remove_supplies_of_removed_nodes() -> None:
    """0.2.0 left these rows when it removed a node, and a new node of that name would get them."""
    op.execute("DELETE FROM node_resources WHERE node_id IN (SELECT id FROM nodes WHERE state = 'deleted')")


def _give_arm64_images_uefi() -> None:
    """0.1.0 stored no firmware, so its images have the default, but arm64 has no BIOS."""
    op.execute("UPDATE images SET firmware = 'uefi' WHERE arch = 'arm64' AND firmware <> 'uefi'")
    # The answer to the request that added an image is a copy of the image's row.
    rewrite(
        "idempotency_keys",
        lambda row: {"answer": {**row["answer"], "firmware": "uefi"}} if row["answer"].get("arch") == "arm64" else None,
        key=("namespace", "idempotency_key"),
        documents=("answer",),
        where="JSON_EXTRACT(answer, '$.initrd_sha256') IS NOT NULL",
    )


def _detach_own_schedules() -> None:
    """When 0.4.0 gave a guest a schedule with the interval of its policy, it reused the policy's row."""
    op.execute("""
        UPDATE snapshot_schedules SET policy = NULL, policy_window = '', covered_at = 0, saved_at = 0, opens_at = NULL
        WHERE policy IS NOT NULL AND EXISTS (
            SELECT 1 FROM instances i WHERE i.uuid = snapshot_schedules.instance_uuid
                AND JSON_EXTRACT(i.request, '$.snapshot_every_seconds') > 0)
    """)


def _guest(row: Row) -> Row | None:
    """0.1.0 stored whatever a node reported as addresses and ports. Its nodes did not report the MAC addresses."""
    facts = dict(row["guest"])
    if "addresses" in facts:
        facts["addresses"] = [address for address in facts["addresses"] if _is_address(address)]
    if "ports" in facts:
        facts["ports"] = {port: to for port, to in facts["ports"].items() if _is_port(port) and _is_endpoint(to)}
    if facts.get("machine") and "macs" not in facts and row["origin"] != "adopted":
        interface_count = len(row["request"].get("networks", ())) or 1
        facts["macs"] = [_version_1_mac(row["uuid"], index) for index in range(interface_count)]
    return {"guest": facts} if facts != row["guest"] else None


def _version_1_mac(uuid: str, index: int) -> str:
    return "52:54:00:" + hashlib.sha256(f"{uuid}/{index}".encode()).digest()[:3].hex(":")


def _is_endpoint(endpoint: str) -> bool:
    address, _, port = endpoint.rpartition(":")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    return _is_address(address) and _is_port(port)


def _is_address(address: str) -> bool:
    try:
        ip_address(address)
    except ValueError:
        return False
    return "%" not in address


def _is_port(port: str) -> bool:
    return re.fullmatch(r"[1-9][0-9]{0,4}", port) is not None and int(port) <= PORT_MAX


def _sent_to_sf(row: Row) -> Row | None:
    """0.4.0 took no CD-ROMs through `/sf`, and builds before 0.2.0 did not note whether metadata was sent."""
    sent = row["shakenfist_request"]
    if sent is None or sent.keys() >= {"cdrom_positions", "metadata"}:
        return None
    return {"shakenfist_request": {"cdrom_positions": [], "metadata": {}, **sent}}


def _task(row: Row) -> Row:
    """Earlier releases lack some keys. Each gets the value that describes what those releases did."""
    defaults: dict[str, Row] = {}
    if row["kind"] == "drain" and row["node"]:  # without a node, it is a maintenance
        defaults = {"details": {"ignore_pins": False}}
    elif row["kind"] == "evacuate":
        defaults = {"details": {"restore": False}, "params": {"replaces_devices": False}}
    elif row["kind"] == "rebalance":  # the only plan of 0.1.0 is within the limit that the operator gave
        defaults = {"params": {"max_moves": row["move_count"]}}
    elif row["kind"] == "make_room":
        defaults = {"params": {"held_node_ids": []}}
    return {name: values | row[name] for name, values in defaults.items() if values.keys() - row[name].keys()}


def _links(row: Row) -> Row | None:
    """0.4.0 could complete a snapshot with full copies, and leave the links of an earlier attempt.

    So 0.5.0 stored beside the links whether they were only planned.
    """
    stored = row["links"]
    if stored is None or not isinstance(stored.get("is_planned"), bool):
        return None
    is_outdated = stored["is_planned"] and row["state"] != "creating"
    return {"links": None if is_outdated else stored["disks"]}
