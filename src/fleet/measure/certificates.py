"""When the certificates of this machine expire."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

HOST_CERTIFICATE: Final = Path("/etc/sf/tls/cert.pem")  # where the playbooks put the one for MariaDB and Redis


def earliest_expiry(paths: Iterable[Path]) -> int | None:
    """Return the first expiry in these PEM files, in seconds since 1970. None: no file exists or may be read.

    Raises `ValueError` for a file that holds no certificate.
    """
    expiries: list[int] = []
    for path in paths:
        with suppress(FileNotFoundError, PermissionError):  # an operator's own files may be open only to libvirt
            expiries += _expiries(path)
    return min(expiries, default=None)


def _expiries(path: Path) -> list[int]:
    pem = path.read_bytes()
    from cryptography.x509 import load_pem_x509_certificates  # noqa: PLC0415 - slow to import

    try:
        chain = load_pem_x509_certificates(pem)
    except ValueError:
        raise ValueError(f"{path} holds no valid certificate") from None
    return [int(certificate.not_valid_after_utc.timestamp()) for certificate in chain]
