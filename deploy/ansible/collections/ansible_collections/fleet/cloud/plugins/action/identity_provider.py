"""`fleet.cloud.identity_provider`. The secret goes from its file to the API, and never into a result."""

from pathlib import Path
from typing import Any

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun

from fleet.client import ChangedMeanwhile, IdentityProvider
from fleet.client.errors import reason


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        providers = run.client.identity_provider
        with run.alone("identity provider"):
            provider = providers.find()
            if run.options["state"] == "present":
                provider = _keep(run, provider)
            elif provider is not None:
                issuer = provider.issuer
                if not run.is_check:
                    run.warn(*providers.remove().warnings)
                    provider = None
                run.record({"issuer": issuer}, {})
        run.result["identity_provider"] = provider and provider.raw


def _keep(run: ModuleRun, provider: IdentityProvider | None) -> IdentityProvider | None:
    public = run.given("issuer", "client_id", "url", "groups_claim")
    if "url" in public:
        public["url"] = public["url"].rstrip("/")
    if run.options["scopes"] is not None:
        public["scopes"] = run.options["scopes"] or None
    if run.options["provider_ca_file"] is not None:
        public["ca_certificate"] = _text_of(run.options["provider_ca_file"])
    settings = dict(public)
    if run.options["client_secret_file"] is not None:
        settings["client_secret"] = _text_of(run.options["client_secret_file"])
    before = {name: provider.raw[name] for name in public} if provider else {}
    has_new_secret = "client_secret" in settings and not _is_stored(run, settings)
    if provider is not None and public == before and not has_new_secret:
        return provider
    if run.is_check:
        run.warn(*_rehearse(run, settings))
    else:
        provider = run.client.identity_provider.set(**settings)
        run.warn(*provider.warnings)
    run.record(before, public)
    if has_new_secret:
        run.record({"client_secret": "old"}, {"client_secret": "new"})
    return provider


def _is_stored(run: ModuleRun, settings: dict[str, Any]) -> bool:
    """fleet never returns the secret, but compares it with an expected one."""
    try:
        _rehearse(run, settings | {"expected": {"client_secret": settings["client_secret"]}})
    except ChangedMeanwhile:
        return False
    return True


def _rehearse(run: ModuleRun, body: dict[str, Any]) -> list[str]:
    return list(run.client.request("PATCH", "/auth/identity-provider?dry_run=true", body)["warnings"])


def _text_of(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8-sig").strip()
    except OSError as error:
        raise CannotApply(f"{path} cannot be read: {reason(error)}") from None
    except UnicodeDecodeError:
        raise CannotApply(f"{path} is not a text file") from None
