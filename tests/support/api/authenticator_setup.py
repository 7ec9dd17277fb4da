"""Stand-ins for an authenticator's clock and its count of failures."""

SECRET = "0123456789" * 4
HERE = "192.0.2.1"


class Clock:
    """A fake wall clock."""

    def __init__(self) -> None:
        self.now = 1_800_000_000.0

    def __call__(self) -> float:
        return self.now


class Counted:
    """Records failures and never refuses a caller."""

    def __init__(self) -> None:
        self.logins: list[tuple[str, str]] = []
        self.tokens: list[str] = []

    def refuse(self, address: str, namespace: str) -> None:
        pass

    def login_failed(self, address: str, namespace: str) -> None:
        self.logins.append((address, namespace))

    def token_failed(self, address: str) -> None:
        self.tokens.append(address)
