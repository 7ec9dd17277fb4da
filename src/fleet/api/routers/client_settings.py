"""`/client-settings`. The command line of 0.5.0 asks before it destroys data only if this answer says so."""

from pydantic import Field

from fleet.api.access import needs
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel
from fleet.model.access.permissions import Permission

router = make_router("instances", "/client-settings")


class ClientSettingsAnswer(ResponseModel):
    confirm_data_loss: bool = Field(description="Ask a person before destroying disks or snapshots; always true")


@router.get("", operation_id="client_settings_show")
@needs(Permission.READ_BASICS)
def show_client_settings() -> ClientSettingsAnswer:
    """Show how a client should behave. Tenants can read this too."""
    return ClientSettingsAnswer(confirm_data_loss=True)
