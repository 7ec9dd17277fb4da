"""`/client-settings`."""

from pydantic import Field

from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.read_only import reads_only
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel
from fleet.ledger.records.control_plane import cluster_config

router = make_router("instances", "/client-settings")


class ClientSettingsAnswer(ResponseModel):
    confirm_data_loss: bool = Field(description="Ask a person before destroying disks or snapshots")


@router.get("", operation_id="client_settings_show")
@reads_only
def show_client_settings(ctx: ContextDep, caller: CallerDep) -> ClientSettingsAnswer:
    """Show the cluster-wide settings that a client applies. Tenants can read them too."""
    # Bypass the cache, so that the first delete after a change of the setting asks already.
    return ClientSettingsAnswer.of(cluster_config.load(ctx.database))
