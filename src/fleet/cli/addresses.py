"""The IP addresses at which an instance is reached, and `--wait-for-address`."""

import time
from collections.abc import Mapping
from typing import Any, Final

from fleet.cli.outcome import CliRefusal
from fleet.cli.progress import StatusLine
from fleet.cli.session import CliContext
from fleet.model.guest_address import valid_addresses
from fleet.model.timestamps import format_duration

POLL_SECONDS: Final = 1.0


def known_addresses(instance: Mapping[str, Any]) -> list[str]:
    """Return the addresses that its node has seen, or else its fixed ones. An older API has not checked them."""
    fixed = (instance.get("fixed_addresses") or {}).values()
    named = [address.partition("/")[0] for network in fixed for address in network["addresses"]]
    return valid_addresses(instance.get("addresses") or named)


def await_address(cli: CliContext, instance: Mapping[str, Any], seconds: int) -> Mapping[str, Any]:
    """Return the instance once it has an address. Raise `CliRefusal` if it stops running, or the time is over."""
    deadline = time.monotonic() + seconds
    name = instance["name"]
    with StatusLine(cli.output) as status:
        while not known_addresses(instance):
            hints = [f"fleet instance console {name}"]
            if instance["state"] != "running":
                detail = f"instance {name} is {instance['state']}, and has no address"
                raise CliRefusal({"code": "failed", "detail": detail}, hints=hints)
            if time.monotonic() > deadline:
                detail = f"instance {name} runs, but no address of it is known after {format_duration(seconds)}"
                macs = ", ".join(instance.get("mac_addresses") or ())
                if macs:
                    hints.append(f"on a bridge the guest needs qemu-guest-agent; or look up {macs} in the DHCP server")
                raise CliRefusal({"code": "timeout", "detail": detail}, hints=hints)
            status.show(f"instance {name}: waiting for its address")
            time.sleep(POLL_SECONDS)
            instance = cli.get(f"/instances/{instance['uuid']}")
    return instance
