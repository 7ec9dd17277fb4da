"""Rate limits and ceilings in the command line, the Python client and the web console."""

import pytest

from fleet.client import Client
from tests.documents import a_node
from tests.support.programs.browser import open_page


@pytest.fixture
def namespace(admin, new_name):
    node = new_name("node")
    admin.post("/nodes", {"name": node}).raise_for_status()
    admin.put(f"/nodes/{node}/metrics", {"metrics": a_node()["metrics"]}).raise_for_status()
    return admin.post("/auth/namespaces", {"name": new_name("ns")}).json()["name"]


def test_command_line_sets_ceilings_and_limits(served, fleet, namespace):
    create = ("instance", "create", f"{namespace}/db", "--cpus", "1", "--memory", "64M")
    client = Client(served.url, "system", served.admin_key)
    client.namespaces.set_ceilings(namespace, disk_iops=500)

    shown = fleet("namespace", "ceilings", namespace, "--disk-rate", "50M").out
    assert shown.split()[-6:] == ["disk_iops", "500", "disk_rate_mb", "50", "network_rate_mb", "none"]
    assert "ceiling of 50" in fleet(*create, "--disk-rate", "1G", "--dry-run").err
    fleet(*create, "--network-rate", "1Gbit")
    fleet("instance", "update", f"{namespace}/db", "--disk-iops", "0")

    instance = client.instances.find("db", namespace=namespace)
    assert (instance.disk_iops, instance.disk_rate_mb, instance.network_rate_mb) == (0, 50, 119)
    assert client.namespaces.ceilings(namespace).disk_iops == 500


@pytest.mark.system
def test_web_console_sets_ceilings_and_limits(served, admin, namespace, tmp_path):
    with open_page(served.url, tmp_path) as page:
        page.sign_in("system", served.admin_key)
        page.visit(f"namespaces/{namespace}")
        page.activate("Change ceilings")
        page.fill("Disk IOPS", "500")
        page.activate("Save")
        page.sees("500 disk IOPS")
        page.wait_for("!$('dialog')")

        uuid = admin.post("/instances", {"namespace": namespace, "cpus": 1, "memory_mb": 64}).json()["uuid"]
        page.visit(f"instances/{uuid}?tab=details")
        page.activate("Update")
        page.activate("Rate limits")
        page.fill("Disk rate", "20")
        page.sees("This changes its disk rate.")
        page.press("Enter")
        page.sees("20 MiB/s on disks")
        page.sees("500 disk IOPS")
