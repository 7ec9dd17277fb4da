"""`/client-settings`. The command line of 0.5.0 asks before it destroys data only if this answer says so."""

from pydantic import Field

from fleet.api.dependencies import CallerDep
from fleet.api.read_only import reads_only
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel

router = make_router("instances", "/client-settings")


class ClientSettingsAnswer(ResponseModel):
    confirm_data_loss: bool = Field(description="Ask a person before destroying disks or snapshots; always true")


@router.get("", operation_id="client_settings_show")
@reads_only
def show_client_settings(caller: CallerDep) -> ClientSettingsAnswer:
    """Show how a client should behave. Tenants can read this too."""
    return ClientSettingsAnswer(confirm_data_loss=True)
