"""Rates as users write them."""

import pytest

from fleet.cli.instances.rate_options import rate_mb


@pytest.mark.parametrize(
    ("text", "rate"), [("0", 0), ("50M", 50), ("1GiB/s", 1024), ("1Gbit", 119), ("100 Mbps", 12), ("100Mb/s", 12)]
)
def test_rate_is_read_in_bytes_or_bits(text, rate):
    assert rate_mb(text) == rate


@pytest.mark.parametrize("text", ["1Mbit", "0.5M", "500K", "fast"])
def test_small_rate_does_not_become_no_limit(text):
    with pytest.raises(ValueError, match="MiB/s"):
        rate_mb(text)
