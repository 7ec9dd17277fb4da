"""Encrypts and signs texts with the secret that all API processes share. Each purpose has a key of its own."""

import base64
import hmac

from cryptography.fernet import Fernet, InvalidToken


def seal(auth_secret: str, purpose: str, text: str) -> str:
    return _cipher(auth_secret, purpose).encrypt(text.encode()).decode()


def unseal(auth_secret: str, purpose: str, sealed: str) -> str | None:
    """None: it was changed, or sealed with another secret or purpose."""
    try:
        return _cipher(auth_secret, purpose).decrypt(sealed.encode()).decode()
    except (InvalidToken, UnicodeError):
        return None


def _cipher(auth_secret: str, purpose: str) -> Fernet:
    key = hmac.digest(auth_secret.encode(), f"sealing {purpose}".encode(), "sha256")
    return Fernet(base64.urlsafe_b64encode(key))
