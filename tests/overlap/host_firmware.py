"""The calls of a simulated host for UEFI variables and TPMs. Both are entries in the history of the root disk."""

from dataclasses import replace

from fleet.model.domains.driver_errors import unfit_request
from fleet.model.domains.tpm import MISSING_TPM
from tests.overlap.host_disks import HostDisks
from tests.overlap.violation import Violation


class HostFirmware(HostDisks):
    """A base of `Host`."""

    def has_reset_variables(self, uuid, reset_id):
        return self._has_entry(uuid, f"variables-{reset_id}")

    def provide_tpm(self, spec, *, replaces_missing=False):
        guest = self._existing(spec.uuid)
        if guest.is_active or guest.is_saved:
            return
        may_make = replaces_missing or not (guest.spec.had_tpm or spec.had_tpm)
        if may_make and not self._has_entry(spec.uuid, "tpm"):
            was_used = any(spec.uuid in host.tpm_users for host in self.peers.values())
            if was_used and not replaces_missing:
                raise Violation("a guest gets a new TPM unasked", spec.name)
            self._add_entry(spec, "tpm")
        guest.spec = replace(guest.spec, had_tpm=True)

    def _put_firmware(self, spec):
        self.guests[spec.uuid].has_tpm = spec.virtual_hardware.tpm
        if spec.starts and spec.variables_reset and not self.has_reset_variables(spec.uuid, spec.variables_reset):
            self._add_entry(spec, f"variables-{spec.variables_reset}")

    def _lacks_tpm(self, uuid):
        return self.guests[uuid].has_tpm and not self._has_entry(uuid, "tpm")

    def _use_tpm(self, uuid):
        if self._lacks_tpm(uuid):
            raise unfit_request(MISSING_TPM.format(instance=uuid))
        if self.guests[uuid].has_tpm:
            self.tpm_users.add(uuid)

    def _has_entry(self, uuid, kind):
        return any(entry.startswith(f"{kind} ") for entry in self.history(uuid) or ())

    def _add_entry(self, spec, kind):
        root, *_ = spec.disks
        self.require_online(root.pool)
        self._require_lock(spec.uuid)
        if file := self.file(spec.uuid, root):
            self.put_file(spec.uuid, root, file.after(self._entry(kind)))
