"""What the launcher in the plugin folder runs."""

import gc
import os
import sys

from fleet.terraform.installation import EXTRA_MISSING, EXTRA_REMEDY, has_extra


def main() -> None:
    if "TF_PLUGIN_MAGIC_COOKIE" not in os.environ:
        sys.exit("Terraform or OpenTofu starts this program; `fleet terraform install` makes it known to them")
    if not has_extra():
        # Terraform expects the handshake on the standard output, and shows any other line to the user.
        sys.stdout.write(f"{EXTRA_MISSING}; {EXTRA_REMEDY}\n")
        sys.exit(1)
    # Terraform starts the provider several times for one command, and imported modules are never garbage.
    gc.disable()
    from fleet.terraform.provider import FleetProvider, FleetServicer  # noqa: PLC0415 - needs the extra
    from fleet.terraform.server import serve  # noqa: PLC0415 - as above

    gc.freeze()
    gc.enable()
    provider = FleetProvider(os.environ)
    serve(FleetServicer(provider), provider.connection.interruption)


if __name__ == "__main__":
    main()
