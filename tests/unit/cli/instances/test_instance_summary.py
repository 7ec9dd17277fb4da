from fleet.cli.instances.instance_summary import summary_of
from tests.support.api.instance_json import shown_instance


def test_forwarded_address_is_not_repeated_without_its_port() -> None:
    instance = shown_instance() | {
        "uuid": "af4c9fca-4318-4821-bd1d-50af983a5f6c",
        "name": "web",
        "namespace": "system",
        "state": "running",
        "error": None,
        "node": "host-a",
        "cpus": 1,
        "memory_mb": 128,
        "disk_gb": 1,
        "created_at": "2027-01-05T12:04:02Z",
        "addresses": ["127.0.0.1", "192.0.2.50"],
        "ports": {"22": "127.0.0.1:42817"},
    }

    assert summary_of(instance, instance)["address"] == "127.0.0.1:42817, 192.0.2.50"
