"""The certificate that sf-api serves. It follows its files without a restart, and open connections stay."""

import ssl
from contextlib import suppress
from pathlib import Path

from fleet.telemetry import get_logger

_log = get_logger(__name__)


class ServedCertificate:
    """Raises `OSError` if the files cannot be loaded."""

    def __init__(self, certificate: Path, key: Path) -> None:
        self._certificate = certificate
        self._key = key
        self._tried = self._version()
        self._pem = certificate.read_bytes()
        self.context = self._load()

    def refresh(self) -> None:
        """Serve the files if they have changed. A pair that does not fit, as in the middle of a renewal, is ignored."""
        version = self._version()
        if version == self._tried:
            return
        self._tried = version
        try:
            pem = self._certificate.read_bytes()
            renewed = self._load()
        except OSError as error:
            _log.warning("api.certificate_unusable", file=str(self._certificate), reason=str(error))
            return
        if self._version() != version:  # `pem` may be older than what was loaded; the next call reads both again
            return

        # A failed load would spoil the listening context, so each handshake changes to the new context instead.
        def use_renewed(connection: ssl.SSLObject | ssl.SSLSocket, _name: str | None, _context: ssl.SSLContext) -> None:
            connection.context = renewed

        self.context.sni_callback = use_renewed
        self._pem = pem
        _log.info("api.certificate_loaded", file=str(self._certificate))

    def expiry(self) -> int | None:
        """In seconds since 1970. A renewed file counts only once it is served."""
        # sf-api loads its certificate before it has prepared the environment for numpy, which this import brings.
        from fleet.certificates import expiry_of, parse_chain  # noqa: PLC0415

        try:
            chain = parse_chain(self._pem)
        except ValueError:  # OpenSSL has loaded it, and accepts more than `cryptography` does
            return None
        try:
            return expiry_of(self._certificate, chain)
        except (OSError, ValueError):  # the stock cannot be read
            return min(validity.end for validity in chain)

    def _version(self) -> list[tuple[int, int, int]]:
        version = []
        for path in (self._certificate, self._key):
            with suppress(OSError):
                status = path.stat()
                # This time also shows a corrected owner or mode. It is too coarse to tell a truncation from its write.
                version.append((status.st_ino, status.st_ctime_ns, status.st_size))
        return version

    def _load(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self._certificate, self._key, password="")  # else OpenSSL would prompt for a password
        return context
