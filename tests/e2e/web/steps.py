"""What several tests of the web console do."""

from typing import Any

from tests.support.api.served import As, Names
from tests.support.programs.browser import Page

MARKUP = "<b>bold</b>"
HOLD_THE_NEXT_POST = """{
    const real = fetch;
    const released = new Promise((resolve) => (window.release = resolve));
    window.fetch = (path, options) => {
        if (options.method !== "POST") return real(path, options);
        window.fetch = real;
        return released.then(() => real(path, options));
    };
}"""


def sign_in_to_new_namespace(admin: As, page: Page, new_name: Names) -> str:
    namespace = new_name("ns")
    admin.post("/auth/namespaces", {"name": namespace})
    page.sign_in(namespace, admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "web"}).json()["key"])
    return namespace


def reserve(admin: As, namespace: str, *names: str) -> list[str]:
    """Create external instances, which run and are deleted without a worker."""
    request = {"namespace": namespace, "cpus": 1, "memory_mb": 64, "external": True}
    return [admin.post("/instances", {**request, "name": name}).raise_for_status().json()["uuid"] for name in names]


def in_module(page: Page, path: str, expression: str) -> Any:
    """Evaluate an expression in which `module` is that file of the console."""
    return page.run(f"import(new URL('{path}', $('script[type=module]').src)).then((module) => {expression})")
