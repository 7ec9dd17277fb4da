"""What a recreated guest gets back of its interfaces. The admission checks each address again, under its lock.

| it had                         | it gets that back if                                   | otherwise             |
|--------------------------------|--------------------------------------------------------|-----------------------|
| a network                      | a node has it, and it is open to the namespace         | no such interface     |
| a MAC address                  | it is free                                             | a new MAC address     |
| an automatic address           | it is free, and still in the range                     | another, or DHCP      |
| named or floating addresses    | they are free, and the admin asks                      | automatic, or DHCP    |
| no filter                      | a new interface gets none, or the admin asks           | the filter            |
"""

from dataclasses import dataclass, field
from ipaddress import ip_address, ip_interface

from fleet.ledger.checks import address_list
from fleet.ledger.networks import addresses, allocation
from fleet.ledger.networks.addresses import EVERY_NETWORK, Address
from fleet.model.errors import Forbidden
from fleet.model.networks.address_range import version_of
from fleet.model.networks.basic_filters import slot_of
from fleet.model.networks.cluster_network import ClusterNetwork
from fleet.model.networks.fixed_addresses import FixedAddresses, without_prefix
from fleet.model.networks.interface_settings import InterfaceSettings
from fleet.model.networks.interfaces import derived_mac, interfaces_of
from fleet.model.request import PlacementRequest
from fleet.services.base.context import Context
from fleet.services.operations.creation import joining


@dataclass(slots=True, kw_only=True)
class RecreatedNetworks:
    ctx: Context
    namespace: str
    may_name_addresses: bool
    not_restored: list[str] = field(default_factory=list)

    def applied_to(self, saved: PlacementRequest) -> PlacementRequest:
        """Return the request without what it cannot get back, which `not_restored` then lists."""
        self.ctx.configuration.follow_networks()
        address_list.complete(self.ctx.database)
        names = [name for name in saved.networks if self._can_join(saved, name)]
        if saved.networks and not names:
            self.not_restored.append("any of its networks: it joins the first network that is open to it")
        if not saved.networks and not self._is_open(saved):
            self.not_restored.append(f"its node's first network: it is closed to namespace {self.namespace}")
        fixed = {}
        interfaces = {}
        for name in names:
            named = self._named(name, saved.fixed_addresses.get(name, FixedAddresses()))
            if named != FixedAddresses():
                fixed[name] = named
            settings = self._settings(name, saved.interfaces.get(name), named)
            if names != saved.networks and settings.slot is None:  # its MAC address must not follow its new position
                settings = settings.model_copy(update={"slot": saved.networks.index(name)})
            if name in saved.interfaces or names != saved.networks:
                interfaces[name] = settings
        request = saved.model_copy(update={"networks": names, "fixed_addresses": fixed, "interfaces": interfaces})
        macs = self._free_macs(request)

        assert saved.identity is not None
        # A guest with `interfaces` takes its network settings from the seed at each boot anyway.
        follows_seed = bool(saved.interfaces and interfaces)
        has_changed = bool(self.not_restored) or self._joins_range(request)
        renews_network = saved.identity.renews_network or (has_changed and not follows_seed)
        identity = saved.identity.model_copy(update={"macs": macs, "renews_network": renews_network})
        return request.model_copy(update={"identity": identity, "basic_filters": self._basic_filters(saved, request)})

    def _basic_filters(self, saved: PlacementRequest, request: PlacementRequest) -> list[int]:
        if self.may_name_addresses and bool(saved.networks) == bool(request.networks):
            slots = {slot_of(request, name) for name in request.networks or [""]}
            return sorted(slots.intersection(saved.basic_filters))
        return joining.basic_filter_slots(self.ctx, self.namespace, request)

    def _record(self, name: str) -> ClusterNetwork | None:
        return self.ctx.configuration().networks.get(name)

    def _joins_range(self, request: PlacementRequest) -> bool:
        offers = self.ctx.views.recent_frame().nodes.offers
        records = map(self._record, request.networks or [offer.default_network for offer in offers])
        return any(record.range for record in records if record)

    def _is_open(self, request: PlacementRequest) -> bool:
        try:
            joining.checked(self.ctx, self.namespace, request)
        except Forbidden:
            return False
        return True

    def _can_join(self, saved: PlacementRequest, name: str) -> bool:
        alone = saved.model_copy(update={"networks": [name], "fixed_addresses": {}})
        if not self._is_open(alone):
            self.not_restored.append(f"network {name}: it is closed to namespace {self.namespace}")
            return False
        offers = [node.offer for node in self.ctx.views.recent_frame().nodes.attributes]
        if offers and not any(offer is None or name in offer.networks for offer in offers):
            self.not_restored.append(f"network {name}: no node has it")
            return False
        return True

    def _named(self, name: str, named: FixedAddresses) -> FixedAddresses:
        db = self.ctx.database
        if named != FixedAddresses() and not self.may_name_addresses:
            listed = ", ".join(filter(None, [*named.addresses, named.mac])) or "the DNS settings"
            self.not_restored.append(f"{listed} on network {name}: only the admin can name addresses")
            return FixedAddresses()
        mac = named.mac
        if mac and not addresses.is_free(db, Address(EVERY_NETWORK, mac)):
            self.not_restored.append(f"the MAC address {mac}: another instance has it")
            mac = None
        kept = []
        lost_versions = set()
        for address in named.addresses:
            if addresses.is_free(db, Address(name, without_prefix(address))):
                kept.append(address)
            else:
                lost_versions.add(version_of(address))
                self.not_restored.append(f"the address {address} on network {name}: another instance has it")
        # A gateway may have been reachable only from a lost address.
        gateways = [
            gateway
            for gateway in named.gateways
            if version_of(gateway) not in lost_versions or _has_in_subnet(kept, gateway)
        ]
        return named.model_copy(update={"mac": mac, "addresses": kept, "gateways": gateways})

    def _settings(self, name: str, saved: InterfaceSettings | None, named: FixedAddresses) -> InterfaceSettings:
        record = self._record(name)
        has_range = record is not None and record.range is not None
        must_filter = record is not None and has_range and record.filter
        if saved is None:
            return InterfaceSettings(filtered=must_filter)
        kept = [address for address in saved.automatic.addresses if self._is_still_given(name, address)]
        versions = set(map(version_of, (*kept, *named.addresses)))
        automatic = saved.automatic.model_copy(
            update={
                "addresses": kept,
                "gateways": [gateway for gateway in saved.automatic.gateways if version_of(gateway) in versions],
                "dns": saved.automatic.dns if versions else [],
            }
        )
        filtered = saved.filtered
        if filtered and not (versions or has_range):
            self.not_restored.append(f"the filter on network {name}: without an address, nothing would pass")
            filtered = False
        elif must_filter and not filtered and not self.may_name_addresses:
            self.not_restored.append(f"the unfiltered interface on network {name}: only the admin can allow that")
            filtered = True
        return InterfaceSettings.model_construct(
            slot=saved.slot,
            automatic=automatic,
            inherits=saved.inherits and bool(named.addresses),
            filtered=filtered,
            floating=[address for address in saved.floating if self._may_float(name, address)],
        )

    def _is_still_given(self, name: str, address: str) -> bool:
        record = self._record(name)
        host = without_prefix(address)
        if record is None or not record.hands_out(host):
            reason = "the network no longer hands it out"
        elif host in allocation.in_use(self.ctx.database, record):
            reason = "another instance has it"
        else:
            return True
        self.not_restored.append(f"the address {address} on network {name}: {reason}")
        return False

    def _may_float(self, name: str, address: str) -> bool:
        record = self._record(name)
        if not self.may_name_addresses:
            reason = "only the admin can name addresses"
        elif record is not None and record.hands_out(address):
            reason = "it is in the network's range now"
        elif not addresses.is_free(self.ctx.database, Address(name, address), to_float=True):
            reason = "another instance has it"
        else:
            return True
        self.not_restored.append(f"the floating address {address} on network {name}: {reason}")
        return False

    def _free_macs(self, request: PlacementRequest) -> dict[str, str]:
        """Return the `macs` of its identity, with a new address in place of each that the admin has given away."""
        assert request.identity is not None
        macs = dict(request.identity.macs)
        for position, interface in enumerate(interfaces_of(request.identity.uuid, request.stored())):
            if not addresses.is_free(self.ctx.database, Address(EVERY_NETWORK, interface.mac)):
                self.not_restored.append(f"the MAC address {interface.mac}: another instance has it")
                slot = position if interface.slot is None else interface.slot
                macs[str(slot)] = derived_mac(self.ctx.new_uuid(), slot)
        return macs


def _has_in_subnet(own: list[str], gateway: str) -> bool:
    return any(ip_address(gateway) in ip_interface(address).network for address in own)
