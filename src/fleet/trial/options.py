"""The options of all commands that start a trial cluster."""

from typing import Annotated

from typer import Option

Port = Annotated[int, Option(min=0, max=65535, help="Port on 127.0.0.1; 0: a free one")]
Hosts = Annotated[bool, Option(help="Run the real nodes host-a and host-b too, not only simulated ones")]
DatabaseUrl = Annotated[str, Option(help="Run the embedded service on this database instead of SQLite")]
RedisUrl = Annotated[str, Option(help="Run the embedded service on this Redis instead of a private one")]
