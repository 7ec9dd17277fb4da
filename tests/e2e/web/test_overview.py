"""The totals of the cluster, and a tenant's use."""

import pytest

from tests.e2e.web.steps import reserve
from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Page

pytestmark = pytest.mark.system


def test_tenant_sees_its_limits_and_use(served: Served, admin: As, page: Page, new_name: Names) -> None:
    namespace = new_name("ns")
    served.node(new_name("node"))
    admin.post("/auth/namespaces", {"name": namespace})
    limits = {"limit_cpus": 7, "limit_memory_mb": 1024, "limit_disk_gb": 10}
    admin.post(f"/auth/namespaces/{namespace}/claims", {**limits, "expires_in_seconds": None})
    admin.post("/instances", {"namespace": namespace, "cpus": 2, "memory_mb": 256})
    page.sign_in(namespace, admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "web"}).json()["key"])

    page.visit("")

    page.sees("never expires")
    assert page.texts(".tiles .card")[0].split() == ["vCPUs", "in", "use", "2", "of", "7"]


def test_load_average_is_no_percentage(page: Page) -> None:
    page.sees("Sign in")
    module = "import(new URL('ui/chart.js', $('script[type=module]').src))"
    chart = "loadChart([{at: new Date().toISOString(), cpu: 10.48, memory: 0.5}])"

    legend = page.run(f"{module}.then(({{loadChart}}) => {chart}.querySelector('figcaption').textContent)")

    assert "Load/thread 10.5" in legend
    assert "Memory 50 %" in legend


def test_totals_leave_out_unused_claims_and_fold_unused_hardware(served, admin, page, new_name):
    name = new_name("lic")  # of the node, the resource and the namespace
    served.node(name)
    admin.put(f"/nodes/{name}", {"custom_resources": {name: 3}}).raise_for_status()
    admin.post("/auth/namespaces", {"name": name})
    limits = {"limit_cpus": 20, "limit_memory_mb": 1024, "limit_disk_gb": 10, "expires_in_seconds": None}
    admin.post(f"/auth/namespaces/{name}/claims", limits).raise_for_status()
    reserve(admin, name, "db")
    in_instances = sum(instance["cpus"] for instance in admin.get("/instances").json()["items"])

    page.sign_in("system", served.admin_key)

    page.sees(" claimed")
    assert page.texts(".tiles .card")[2].split()[:3] == ["vCPUs", "committed", str(in_instances)]
    page.sees("The limits include overcommit: the host has 16 threads")
    assert name not in page.texts("[aria-label=Totals]")[0]
    page.activate("1 resource that no guest uses")
    page.sees(f"{name} in use")
