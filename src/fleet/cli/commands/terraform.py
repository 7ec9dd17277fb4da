"""`fleet terraform`."""

from pathlib import Path
from typing import Annotated

from typer import Option

import fleet
from fleet.cli.outcome import Misused
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import note
from fleet.cli.session import CliContext
from fleet.client.errors import reason
from fleet.terraform import installation

app = CommandGroup()


@app.command()
def install(
    cli: CliContext,
    plugin_dir: Annotated[Path | None, Option(metavar="DIR", help=f"Default: {installation.IMPLIED_FOLDER}")] = None,
) -> None:
    """Put the provider into the local plugin folder, and print the block that selects it."""
    if not installation.has_extra():
        raise Misused(installation.EXTRA_MISSING, installation.EXTRA_REMEDY)
    folder = (plugin_dir or installation.IMPLIED_FOLDER).expanduser().absolute()
    try:
        launcher = installation.install(folder)
    except OSError as error:
        raise Misused(f"{folder} cannot be written: {reason(error)}", "name another one with --plugin-dir") from None
    if not cli.output.is_human:
        cli.output.record({"source": installation.SOURCE, "version": fleet.__version__, "path": str(launcher)})
        return
    init = "init" if plugin_dir is None else f"init -plugin-dir={folder}"
    note(f"the provider is in {folder}; put this block into your configuration, and run: tofu {init}")
    print(installation.REQUIRED_PROVIDERS)
