"""What a node's token says about itself."""


def expiry_us(token: str) -> int | None:
    """None: it never expires."""
    digits = token.partition("~")[2]
    return int(digits) if digits.isdecimal() else None
