"""Where libvirt and QEMU look for the certificates of a migration."""

from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import parse_qs, urlsplit

TLS: Final = "qemu+tls"
PKI: Final = Path("/etc/pki")
CERTIFICATES: Final = (  # the default paths of libvirt and QEMU
    *("CA/cacert.pem", "libvirt/servercert.pem", "libvirt/clientcert.pem"),
    *("qemu/ca-cert.pem", "qemu/server-cert.pem", "qemu/client-cert.pem"),
)


def certificate_paths(uri: str) -> list[Path]:
    """Return the certificates that a node with this migration URI needs."""
    address = urlsplit(uri)
    if address.scheme != TLS:
        return []
    if folders := parse_qs(address.query).get("pkipath"):
        # The other paths are then in libvirt's configuration, which the worker cannot read.
        return [Path(folders[0], name) for name in ("cacert.pem", "clientcert.pem")]
    return [PKI / name for name in CERTIFICATES]


def missing_certificates(uri: str) -> list[str]:
    missing = []
    for path in certificate_paths(uri):
        with suppress(PermissionError):  # a folder that is closed to the worker may still be open to libvirt
            if not path.exists():
                missing.append(str(path))
    return missing
