"""The client that the options of `doc_fragments/api.py` describe."""

from collections.abc import Mapping
from typing import Any, Final

from fleet.client import Client

CONNECTION_OPTIONS: Final = ("api_url", "api_namespace", "api_key", "api_key_file", "ca_file")


def connect(options: Mapping[str, Any], environ: Mapping[str, str]) -> Client:
    return Client.from_env(
        url=options["api_url"],
        namespace=options["api_namespace"],
        key=options["api_key"],
        key_file=options["api_key_file"],
        ca_file=options["ca_file"],
        environ=environ,
        cache_token=True,  # each task is a new process, and a login is slow on purpose
    )
