"""Self-signed certificates with a chosen expiry."""

from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding


def certificate_until(expiry: int) -> bytes:
    """Return a certificate in PEM that expires this many seconds after 1970."""
    key = Ed25519PrivateKey.generate()
    name = x509.Name.from_rfc4514_string("CN=test")
    builder = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=datetime.fromtimestamp(0, UTC),
        not_valid_after=datetime.fromtimestamp(expiry, UTC),
    )
    return builder.sign(key, None).public_bytes(Encoding.PEM)
