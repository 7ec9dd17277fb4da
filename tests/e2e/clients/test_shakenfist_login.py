"""Logins and revocation under `/sf`, with real processes on MariaDB."""

from tests.support.api.served import As, calling_from, somewhere

INSTANCE = {"name": "web", "cpus": 1, "memory": 64, "disk": [{"size": 1}], "user_data": "IyEvYmluL3NoCg=="}


def test_token_works_until_its_key_is_deleted(served, admin, new_name):
    name = new_name("ns")
    served.node(name)
    admin.post("/sf/auth/namespaces", {"namespace": name}).raise_for_status()
    login = {"namespace": name, "key": "a secret that its owner chose"}
    admin.post(f"/sf/auth/namespaces/{name}/keys", {"key_name": "ci", "key": login["key"]}).raise_for_status()
    with calling_from(served, somewhere()) as client:
        assert "access_token" not in client.post("/auth", json=login).json()
        answer = client.post("/sf/auth", json=login)
        owner = As.with_token(client, answer.json()["access_token"])
        assert answer.headers["cache-control"] == "no-store"
        assert owner.post("/sf/instances", INSTANCE).json()["user_data"] == INSTANCE["user_data"]

        assert admin.delete(f"/sf/auth/namespaces/{name}/keys/ci").status_code == 200

        assert owner.get("/sf/instances").status_code == 401
    assert login["key"] not in served.log.read_text()


def test_failed_logins_of_both_routes_share_one_limit(served, new_name):
    login = {"namespace": new_name("ns"), "key": "wrong"}
    with calling_from(served, somewhere()) as client:
        assert "larger than 4096" in client.post("/sf/auth", json=login | {"key": "x" * 5000}).json()["error"]

        assert any(client.post("/sf/auth", json=login).status_code == 429 for _ in range(100))

        assert client.post("/auth", json=login).status_code == 429
