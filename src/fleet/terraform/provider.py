"""The provider, and the calls of Terraform's protocol that it does not leave to `tf`."""

from collections.abc import Mapping
from typing import Any

from tf.gen import tfplugin_pb2 as pb
from tf.iface import DataSource, Provider, Resource
from tf.provider import ProviderServicer
from tf.schema import Schema
from tf.utils import Diagnostics, read_dynamic_value, to_dynamic_value

from fleet.terraform.attributes import State
from fleet.terraform.claim import ClaimResource
from fleet.terraform.connection import SETTINGS, Connection
from fleet.terraform.data_sources import DATA_SOURCES, FleetDataSource
from fleet.terraform.image import ImageResource
from fleet.terraform.installation import SOURCE
from fleet.terraform.instance import InstanceResource
from fleet.terraform.network import NetworkResource
from fleet.terraform.problems import report, warn
from fleet.terraform.quota import QuotaResource
from fleet.terraform.resource import FleetResource

PREFIX = "fleet_"
RESOURCES: Mapping[str, type[FleetResource]] = {
    PREFIX + kind.NAME: kind
    for kind in (InstanceResource, ImageResource, NetworkResource, ClaimResource, QuotaResource)
}


class FleetProvider(Provider):
    def __init__(self, environ: Mapping[str, str]) -> None:
        self.connection = Connection(environ)

    def full_name(self) -> str:
        return SOURCE

    def get_model_prefix(self) -> str:
        return PREFIX

    def get_provider_schema(self, diags: Diagnostics) -> Schema:
        return Schema(attributes=list(SETTINGS))

    def validate_config(self, diags: Diagnostics, config: State) -> None:
        """The environment completes the settings, so they are checked when they are used."""

    def configure_provider(self, diags: Diagnostics, config: State) -> None:
        try:
            self.connection.open(config)
        except Exception as error:  # noqa: BLE001 - users get a message, never a traceback
            report(diags, error)

    def get_data_sources(self) -> list[type[DataSource]]:
        return list(DATA_SOURCES)

    def new_data_source(self, klass: type[DataSource]) -> DataSource:
        assert issubclass(klass, FleetDataSource)
        return klass(self.connection)

    def get_resources(self) -> list[type[Resource]]:
        return list(RESOURCES.values())

    def new_resource(self, klass: type[Resource]) -> Resource:
        assert issubclass(klass, FleetResource)
        return klass(self.connection)


class FleetServicer(ProviderServicer):
    def __init__(self, provider: FleetProvider) -> None:
        super().__init__(provider)
        self._connection = provider.connection

    def GetProviderSchema(self, request: pb.GetProviderSchema.Request, context: Any) -> Any:  # noqa: N802 - gRPC's
        """Terraform plans a destroy without the provider, unless this answer asks for it."""
        response = super().GetProviderSchema(request, context)
        response.server_capabilities.plan_destroy = True
        return response

    def PlanResourceChange(self, request: pb.PlanResourceChange.Request, context: Any) -> Any:  # noqa: N802 - gRPC's
        """`tf` shows a resource neither its configuration nor its create, and decides alone what replaces it."""
        resource = RESOURCES[request.type_name](self._connection)
        prior = read_dynamic_value(request.prior_state)
        config = read_dynamic_value(request.config)
        diagnostics = Diagnostics()
        try:
            self._connection.raise_failure()
            if config is None:
                resource.check_destroy(prior)
                warn(diagnostics, resource.destroy_warnings(prior))
                return pb.PlanResourceChange.Response(
                    planned_state=request.proposed_new_state, diagnostics=diagnostics.to_pb()
                )
            if prior is None:
                plan = resource.plan_create(config)
                resource.check_create(config, request.prior_private)
            else:
                plan = resource.plan_update(prior, config)
                warn(diagnostics, resource.destroy_warnings(prior) if plan.replaced_by else [])
        except Exception as error:  # noqa: BLE001 - users get a message, never a traceback
            report(diagnostics, error)
            return pb.PlanResourceChange.Response(diagnostics=diagnostics.to_pb())
        for summary, detail in plan.warnings.items():
            diagnostics.add_warning(summary, detail)
        paths = [pb.AttributePath(steps=[pb.AttributePath.Step(attribute_name=name)]) for name in plan.replaced_by]
        return pb.PlanResourceChange.Response(
            planned_state=to_dynamic_value(plan.state),
            requires_replace=paths,
            planned_private=plan.private,
            diagnostics=diagnostics.to_pb(),
        )

    def StopProvider(self, request: pb.StopProvider.Request, context: Any) -> Any:  # noqa: N802 - as above
        self._connection.interruption.set()
        return pb.StopProvider.Response()
