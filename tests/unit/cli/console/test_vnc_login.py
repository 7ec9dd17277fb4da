"""`tests/e2e/instances/test_screen.py` has the steps of a login."""

from fleet.cli.console.vnc_login import response_to


def test_response_is_that_of_tigervnc():
    assert response_to(bytes(range(16)), "Kq7mZx2a").hex() == "21bc2d8ec33346ba994fcc5e6eca383e"
