"""When the certificates of this machine expire.

The playbooks give a `cert.pem` successors, and the timer `sf-certificates` switches to them. Such a certificate counts
with the end of its stock, unless the switch is overdue. This needs no word from the timer, which may be what is broken.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

HOST_CERTIFICATE: Final = Path("/etc/sf/tls/cert.pem")  # where the playbooks put the one for MariaDB and Redis
GALERA_CERTIFICATE: Final = Path("/etc/mysql/galera/cert.pem")
OVERDUE_SECONDS_MAX: Final = 30 * 86_400


class Validity(NamedTuple):
    """In seconds since 1970."""

    start: int
    end: int

    def is_overdue(self, now: float) -> bool:
        """The timer switches when three times this much is left."""
        return self.end - now < min(OVERDUE_SECONDS_MAX, (self.end - self.start) / 12)


def earliest_expiry(paths: Iterable[Path]) -> int | None:
    """Return the first expiry in these PEM files, in seconds since 1970. None: no file exists or may be read.

    Raises `ValueError` for a file that holds no certificate.
    """
    expiries: list[int] = []
    for path in paths:
        with suppress(FileNotFoundError, PermissionError):  # an operator's own files may be open only to libvirt
            in_use = read_chain(path)
            if has_stock(path):
                in_use += read_chain(path.resolve().with_name("loaded.pem"))  # it stays behind while a reload fails
            expiries.append(expiry_of(path, in_use))
    return min(expiries, default=None)


def has_stock(path: Path) -> bool:
    certificate = path.resolve()  # libvirt and QEMU read it through links
    return certificate.name == "cert.pem" and certificate.with_name("last.pem").exists()


def expiry_of(path: Path, in_use: list[Validity]) -> int:
    """`in_use` is what programs have loaded from that file."""
    now = time.time()
    if has_stock(path) and not any(validity.is_overdue(now) for validity in in_use):
        with suppress(FileNotFoundError):  # a roll-out has just discarded the stock
            return read_chain(path.resolve().with_name("last.pem"))[0].end
    return min(validity.end for validity in in_use)


def read_chain(path: Path) -> list[Validity]:
    try:
        return parse_chain(path.read_bytes())
    except ValueError:
        raise ValueError(f"{path} holds no valid certificate") from None


def parse_chain(pem: bytes) -> list[Validity]:
    from cryptography.x509 import load_pem_x509_certificates  # noqa: PLC0415 - slow to import

    return [
        Validity(int(certificate.not_valid_before_utc.timestamp()), int(certificate.not_valid_after_utc.timestamp()))
        for certificate in load_pem_x509_certificates(pem)
    ]
