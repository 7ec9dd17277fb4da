"""The leading reconciler makes the storage's blocklist follow the ledger's blocks (`model/fencing/blocks.py`).

It has its own thread, because each call may hang until its deadline. The storage knows no lease number, so a call of
a deposed leader, or a call that has timed out, can take effect late:

| late call | what limits the harm                                                                    |
|-----------|-----------------------------------------------------------------------------------------|
| a removal | the block that follows a lift uses another slot; each check adds a missing entry again  |
| an add    | the next check takes it for a forgotten block, and lifts it after the node's usual proof |
"""

import errno
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import blocks, broken_hosts, outages
from fleet.ledger.records.control_plane import leases, reconcilers
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import RECOVERY
from fleet.model.fencing.blocks import Block, BlockState
from fleet.model.tasks.task import TaskKind
from fleet.services.base.context import Context
from fleet.services.recovery import unblocking
from fleet.storage.blocklist import Blocklist, Entry, Listing
from fleet.telemetry import get_logger, logged_errors

POLL_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 5.0
CHECK_SECONDS: Final = 60.0
NO_KEY: Final = "the leading sf-reconciler has no CEPH_BLOCKLIST_KEY_FILE"
OTHER_CLUSTER: Final = "CEPH_CONFIG_FILE of sf-reconciler names another cluster than the node's"
NO_ADDRESS: Final = "the node has reported no RBD pool that it reaches from an address other than loopback"

_log = get_logger(__name__)


class _Outdated(Exception):
    """The block has changed since it was read. The next round continues with it."""


def run(
    ctx: Context, blocklist: Blocklist | None, current_lease: Callable[[], LeaderLease | None], stop: threading.Event
) -> None:
    advanced_at = float("-inf")
    seen_requests: set[str] = set()
    while not stop.wait(POLL_SECONDS if blocklist else RETRY_SECONDS):
        lease = current_lease()
        if lease is None:
            continue
        with logged_errors(_log, "blocks.postponed", "blocks.broke"), suppress(LeaseLost):
            current = blocks.current(ctx.database)
            requests = {block.request_id for block in current}
            has_work = any(not block.is_confirmed or _may_end(ctx, block) for block in current)
            pause = RETRY_SECONDS if has_work else CHECK_SECONDS
            if requests - seen_requests or ctx.elapsed() - advanced_at >= pause:
                seen_requests = requests
                advanced_at = ctx.elapsed()
                advance(ctx, blocklist, lease)


def advance(ctx: Context, blocklist: Blocklist | None, lease: LeaderLease) -> None:
    """Take each block as far as it can go now. Raises LeaseLost."""
    known = blocks.listing(ctx.database)  # before the blocklist, so that no request is newer than its read-back
    problem = NO_KEY
    if blocklist is not None:
        try:
            listing = blocklist.read()
        except OSError as error:
            problem = error.strerror or str(error)
            _log.warning("blocklist.not_read", reason=problem)
        else:
            _Round(ctx=ctx, lease=lease, blocklist=blocklist, listing=listing, known=known).run()
            return
    for block in known:
        with suppress(_Outdated):
            if _is_needless(ctx, block):
                _end(ctx, lease, block)
            elif block.state is not BlockState.NONE:
                _store(ctx, lease, block, reason=problem)


def must_stand_back(db: Database, own_node: str) -> bool:
    """A leader whose own host has lost Ceph can neither block a host nor lift a block. That of a sound host can.

    The monitors also answer a blocked host, whose pools are offline for that reason alone. So it is the second choice.
    """
    current = blocks.current(db)
    if not current:
        return False
    troubled = {name for name, lacks in broken_hosts.lacks(db).items() if any(lack.kind == "pool" for lack in lacks)}
    if own_node not in troubled:
        return False
    blocked = {block.name for block in current if block.entries}
    no_better = troubled if own_node in blocked else troubled - blocked
    others = set(reconcilers.present(db)) - no_better
    return bool(others and others - outages.missing_among(db, others))


def unblockable_pools(ctx: Context) -> dict[str, Sequence[str]]:
    """Return, by node, the pools whose guests would wait in an evacuation, because this reconciler has no key."""
    if ctx.settings.ceph_blocklist_key_file:
        return {}
    return {block.name: block.pools for block in blocks.listing(ctx.database)}


def why_unblockable(ctx: Context, blocklist: Blocklist | None, node: str, *, is_fence_level: bool) -> str | None:
    """Test what a block of the node needs, without blocking it. Each evacuation from an RBD pool needs a block."""
    block = blocks.get(ctx.database, node)
    if block is None or not block.addresses:
        return NO_ADDRESS if is_fence_level else None
    if blocklist is None:
        return NO_KEY
    try:
        if _is_of_other_cluster(block, blocklist.read()):
            return OTHER_CLUSTER
        blocklist.require_changeable()
    except OSError as error:
        return error.strerror or str(error)
    return None


@dataclass(kw_only=True)
class _Round:
    ctx: Context
    lease: LeaderLease
    blocklist: Blocklist
    listing: Listing
    known: Sequence[Block]

    def run(self) -> None:
        self._adopt_forgotten()
        current = [block for block in self.known if block.state is not BlockState.NONE]
        # An evacuation waits for a pending block, and the question to a returned node can take seconds.
        for block in sorted(current, key=lambda block: block.state is not BlockState.PENDING):
            with suppress(_Outdated):
                self._advance(block)

    def _adopt_forgotten(self) -> None:
        """Give each entry of this fleet a block. A rebuilt ledger may learn only later whose address it is."""
        of_nodes = [block for block in self.known if block.node_id is not None]
        held = {address for block in of_nodes if block.state is not BlockState.NONE for address in block.all_addresses}
        unowned = self.listing.own_addresses - held
        for block in sorted(of_nodes, key=lambda block: block.is_removed):
            if found := unowned.intersection(block.addresses):
                unowned -= found
                with suppress(_Outdated):
                    _store(self.ctx, self.lease, block, state=BlockState.PENDING, entries=sorted(found))
        listed = {block.name: block for block in self.known if block.node_id is None and block.entries}
        with suppress(_Outdated):
            for address in listed.keys() - unowned:
                _end(self.ctx, self.lease, listed[address])
            for address in unowned - listed.keys():
                block = leases.under_lease(self.ctx.database, self.lease, blocks.add_unknown, address)
                _store(self.ctx, self.lease, block, state=BlockState.BLOCKED, entries=[address])

    def _advance(self, block: Block) -> None:
        if _is_of_other_cluster(block, self.listing):
            if _is_needless(self.ctx, block):
                _end(self.ctx, self.lease, block)
            else:
                _store(self.ctx, self.lease, block, reason=OTHER_CLUSTER)
            return
        if block.is_wanted and block.node_id is not None:
            block = self._note_entries(block)
            if _is_needless(self.ctx, block):
                _end(self.ctx, self.lease, block)
                return
            problem = self._add_missing(block)
            block = self._note_entries(block)
            state = BlockState.PENDING if problem else BlockState.BLOCKED
            if _may_end(self.ctx, block):
                problem = unblocking.why_unproven(self.ctx, block)
                if problem is None:
                    state = BlockState.LIFTING
            lifts = block.lifts + 1 if state is BlockState.LIFTING else block.lifts
            block = _store(self.ctx, self.lease, block, state=state, reason=problem or "", lifts=lifts)
        if block.state is BlockState.LIFTING:
            self._lift(block)

    def _note_entries(self, block: Block) -> Block:
        present = self.listing.own_addresses.intersection(block.all_addresses)
        state = block.state if present.issuperset(block.all_addresses) else BlockState.PENDING
        return _store(self.ctx, self.lease, block, state=state, entries=sorted(present.union(block.entries)))

    def _add_missing(self, block: Block) -> str | None:
        """None: each address has its entry, as read from the storage."""
        max_age_seconds = self.ctx.configuration().node_metrics_max_age_seconds
        unblocked = set(block.all_addresses) - self.listing.own_addresses
        for other in self.known:
            shared = unblocked.intersection(other.addresses)
            if shared and other.name != block.name and other.is_alive(max_age_seconds):
                return f"the active node {other.name} has the address {min(shared)} too"
        try:
            wanted = [self._entry_for(block, address) for address in block.all_addresses]
            missing = [entry for entry in wanted if entry not in self.listing.entries]
            for entry in missing:
                self._require_current(block)
                self.blocklist.add(entry)
                self.ctx.fault("reconciler_after_blocklist_add")
            if missing:
                self.listing = self.blocklist.read()
        except OSError as error:
            return error.strerror or str(error)
        if not set(wanted).issubset(self.listing.entries):
            return "Ceph does not list the new entry with its expiry; compare the clocks of the hosts"
        return None

    def _entry_for(self, block: Block, address: str) -> Entry:
        """A foreign entry may go at any time, and must not be replaced."""
        for offset in range(self.blocklist.slots):
            entry = Entry(address=address, slot=(block.lifts + offset) % self.blocklist.slots, is_own=True)
            if replace(entry, is_own=False) not in self.listing.entries:
                return entry
        raise OSError(errno.EEXIST, f"foreign entries for {address} leave no place for that of fleet; remove one")

    def _lift(self, block: Block) -> None:
        addresses = set(block.all_addresses)
        for other in blocks.current(self.ctx.database):
            if other.is_wanted:
                addresses.difference_update(other.all_addresses)
        try:
            for entry in self.listing.entries:
                if entry.is_own and entry.address in addresses:
                    self._require_current(block)
                    self.blocklist.remove(entry)
                    self.ctx.fault("reconciler_after_blocklist_remove")
            self.listing = self.blocklist.read()
        except OSError as error:
            _store(self.ctx, self.lease, block, reason=error.strerror or str(error))
            return
        if addresses.isdisjoint(self.listing.own_addresses):
            _end(self.ctx, self.lease, block)

    def _require_current(self, block: Block) -> None:
        stored = leases.under_lease(self.ctx.database, self.lease, blocks.get, block.name)
        if stored is None or stored.revision != block.revision:
            raise _Outdated


def _is_of_other_cluster(block: Block, listing: Listing) -> bool:
    return bool(block.identity) and not block.identity.startswith(listing.cluster)


def _may_end(ctx: Context, block: Block) -> bool:
    has_returned = block.has_returned(ctx.configuration().node_metrics_max_age_seconds)
    return has_returned and tasks.running(ctx.database, TaskKind.EVACUATE, block.name) is None


def _is_needless(ctx: Context, block: Block) -> bool:
    """The guests of a node that was never cut off can keep running."""
    return block.state is BlockState.PENDING and not block.entries and _may_end(ctx, block)


def _end(ctx: Context, lease: LeaderLease, block: Block) -> None:
    _store(ctx, lease, block, state=BlockState.NONE, entries=[], reason="", requested_at=None)


def _store(ctx: Context, lease: LeaderLease, block: Block, **changes: Any) -> Block:
    changed = replace(block, **changes)
    stored = (
        block if changed == block else leases.under_lease(ctx.database, lease, blocks.update, block, changed, RECOVERY)
    )
    if stored is None:
        raise _Outdated
    return stored
