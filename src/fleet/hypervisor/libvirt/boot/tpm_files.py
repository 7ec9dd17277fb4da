"""The worker's only access to the working state of a guest's TPM, which libvirt keeps in a local folder.

An unprivileged libvirt runs as the worker's user. The folder of a privileged one is closed, so `sf-tpm` opens it.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, Self
from urllib.parse import urlsplit

from fleet.hypervisor.libvirt.boot.tpm_folder import TpmFolder
from fleet.hypervisor.libvirt.boot.tpm_helper import TpmHelper
from fleet.hypervisor.libvirt.managed_save import save_folder
from fleet.model.domains.driver_errors import Fault, HypervisorError

# The same request would fail again. swtpm ends shortly after its guest, and systemd restarts the helper.
_LASTING: Final = {errno.EINVAL, errno.EFBIG, errno.EPERM, errno.EACCES, errno.ELOOP, errno.ENOTDIR}


@dataclass(frozen=True, slots=True)
class TpmFiles:
    """A method that fails raises HypervisorError, so None never stands for a state that cannot be reached."""

    access: TpmFolder | TpmHelper

    @classmethod
    def of(cls, uri: str) -> Self:
        if urlsplit(uri).path == "/session":
            return cls(TpmFolder(save_folder(uri).with_name("swtpm")))
        return cls(TpmHelper())

    def is_usable(self) -> bool:
        """Whether states can be reached. libvirt's domain capabilities say whether it has swtpm."""
        return self.problem() is None

    def problem(self) -> str | None:
        try:
            if isinstance(self.access, TpmHelper):
                self.access.check()
        except OSError as error:
            return self._reason(error)
        return None

    def version(self, uuid: str) -> str | None:
        """Return a text that each later write changes. None: there is none, so only a reading can tell."""
        with self._errors("read"):
            return self.access.version(uuid)

    def read(self, uuid: str) -> bytes | None:
        """None: this node has no state of the guest. It may run meanwhile."""
        with self._errors("read"):
            return self.access.read(uuid)

    def write(self, uuid: str, content: bytes) -> None:
        """Replace the state atomically and durably. This is refused while the guest's swtpm runs."""
        with self._errors("written"):
            self.access.write(uuid, content)

    def read_note(self, uuid: str) -> bytes:
        with self._errors("read"):
            return self.access.read_note(uuid)

    def write_note(self, uuid: str, content: bytes) -> None:
        """Keep a note for as long as the state stays on this node. The guest may run meanwhile."""
        with self._errors("written"):
            self.access.write_note(uuid, content)

    def remove(self, uuid: str) -> None:
        """The state may be missing. This is refused while the guest's swtpm runs."""
        with self._errors("removed"):
            self.access.remove(uuid)

    @contextmanager
    def _errors(self, participle: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            detail = f"the state of the guest's TPM cannot be {participle}: {self._reason(error)}"
            raise HypervisorError(Fault.REFUSED, detail, transient=error.errno not in _LASTING) from error

    def _reason(self, error: OSError) -> str:
        return f"{self.access.path}: {error.strerror or error}"
