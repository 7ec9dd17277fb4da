"""The networks of an imported guest. Only `--map` decides them, because a guess could choose the wrong VLAN."""

import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from fleet.cli.guest_import.source_guest import GuestCard
from fleet.cli.networks.network_option import network_fields
from fleet.cli.outcome import Misused
from fleet.client.records import Network

NEW_CARD: Final = GuestCard(key="new", model="", network="new")  # each instance has at least one card
_EXAMPLE: Final = "write SOURCE=NETWORK, such as vmbr0=lan or 'VM Network=lan,address=192.0.2.50/24'"


@dataclass(slots=True)
class MappedCards:
    cards: dict[str, GuestCard] = field(default_factory=dict)  # by the name of the network, in the source's order
    fixed_addresses: dict[str, dict[str, Any]] = field(default_factory=dict)
    dropped: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


def source_of(card: GuestCard) -> str:
    """What `--map` calls a card's network. Each VLAN is a network of its own."""
    return card.network if card.vlan is None else f"{card.network}.{card.vlan}"


def map_cards(
    cards: Sequence[GuestCard], maps: Sequence[str], networks: Sequence[Network], *, is_admin: bool
) -> MappedCards:
    cards = cards or [NEW_CARD]
    targets = _targets(maps, {name for card in cards for name in (card.key, source_of(card))})
    mapped = MappedCards()
    for card in cards:
        target = targets.get(card.key, targets.get(source_of(card)))
        if not card.is_connected and card.key not in targets:
            mapped.dropped.append(f"{card.key}: a card that is not connected; --map {card.key}=NETWORK connects it")
        elif target is None and card is NEW_CARD:
            mapped.problems.append("the guest has no network card, but an instance needs one; give --map new=NETWORK")
        elif target is None:
            remedy = f"give --map '{source_of(card)}=NETWORK'"
            if len(cards) > 1:
                remedy += f", or drop the card with --map {card.key}="
            mapped.problems.append(f"the card {card.key} is on {source_of(card)}, which is not mapped; {remedy}")
        elif not target:
            mapped.dropped.append(f"{card.key}: its card on {source_of(card)}, as --map asks")
        else:
            _join(mapped, card, target, is_admin=is_admin)
    if not mapped.cards and not mapped.problems:
        mapped.problems.append(f"an instance needs a network card; keep one with --map {cards[0].key}=NETWORK")
    changed = [card.key for card in mapped.cards.values() if card.mac]
    if changed and not is_admin:
        mapped.warnings.append(f"the MAC address of {' and '.join(changed)} changes; only the admin's import keeps it")
    mapped.warnings += _filter_warnings(mapped, networks, is_admin=is_admin)
    return mapped


def _targets(maps: Sequence[str], sources: set[str]) -> dict[str, str]:
    """Ignore the sources that this guest lacks, so that one list of options serves all guests of a cluster."""
    targets: dict[str, str] = {}
    by_spelling = {unicodedata.normalize("NFC", name): name for name in sources}  # macOS stores accents apart
    for given in maps:
        text = unicodedata.normalize("NFC", given)
        if "=" not in text:
            raise Misused(f"--map {text}: {_EXAMPLE}")
        # The name of a port group may itself hold an equals sign.
        spelling = max((name for name in by_spelling if text.startswith(f"{name}=")), key=len, default=None)
        if spelling is None:
            continue
        source = by_spelling[spelling]
        target = text.removeprefix(f"{spelling}=").strip()
        if targets.setdefault(source, target) != target:
            raise Misused(f"--map gives {source} two networks: {targets[source]} and {target}")
    return targets


def _join(mapped: MappedCards, card: GuestCard, target: str, *, is_admin: bool) -> None:
    try:
        fields = network_fields([target])
    except ValueError as error:
        raise Misused(f"--map: {error}", _EXAMPLE) from None
    [network] = fields["networks"]
    if network in mapped.cards:
        problem = f"the cards {mapped.cards[network].key} and {card.key} would both join {network}"
        remedy = f"give --map {card.key}=OTHER, or drop the card with --map {card.key}="
        mapped.problems.append(f"{problem}, but an instance joins a network only once; {remedy}")
        return
    mapped.cards[network] = card
    fixed = fields.get("fixed_addresses", {}).get(network, {})
    if is_admin and card.mac:
        fixed.setdefault("mac", card.mac)
    if fixed:
        mapped.fixed_addresses[network] = fixed


def _filter_warnings(mapped: MappedCards, networks: Sequence[Network], *, is_admin: bool) -> list[str]:
    filtering: Mapping[str, Network] = {
        name: network
        for network in networks
        for name in (network.node_network, network.name)
        if network.range and network.filter
    }
    warnings = []
    for name, card in mapped.cards.items():
        if name not in filtering or mapped.fixed_addresses.get(name, {}).get("addresses"):
            continue
        remedy = "set the address from `fleet instance show` in the guest"
        if is_admin:
            remedy = f"name the guest's own with --map {card.key}={name},address=ADDRESS/PREFIX, or {remedy}"
        problem = f"network {name} passes only the IP address that fleet gives the card {card.key}"
        warnings.append(f"{problem}, so its filter cuts the guest off; {remedy}")
    return warnings
