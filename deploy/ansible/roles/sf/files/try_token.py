"""Runs on a node. Prints whether the API accepts its token and will for some time, and fails if no API answers."""

import ssl
import sys
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

RENEW_SECONDS = 90 * 86_400


def expires_soon(token: str) -> bool:
    expiry_us = token.partition("~")[2]
    return expiry_us.isdecimal() and int(expiry_us) < (time.time() + RENEW_SECONDS) * 1e6


def is_valid(node: str, token_file: str, urls: str, ca_file: str) -> bool:
    token = Path(token_file).read_text(errors="replace").strip() if Path(token_file).exists() else ""
    usable = token.startswith(f"fleet-node.{node}.") and token.isascii() and token.isprintable()
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile=ca_file or None)))
    opener.addheaders = [("Authorization", f"Bearer {token}")] if usable else []
    failures = []
    for url in urls.split(","):
        try:
            opener.open(url.strip().rstrip("/") + ("/operations?limit=1" if usable else "/readyz"), timeout=20).close()
            return usable and not expires_soon(token)
        except OSError as error:
            # After many bad tokens from one address, the API rejects a bad token with 429.
            if isinstance(error, HTTPError) and error.code in {401, 429}:
                return False
            failures.append(f"{url}: {error}")
    sys.exit(f"{node} cannot reach the API: {'; '.join(failures)}")


sys.stdout.write("valid" if is_valid(*sys.argv[1:]) else "invalid")
