from hypothesis import given
from hypothesis import strategies as st

from fleet.model.networks.cluster_network import ClusterNetwork

HOSTS = st.integers(1, 30)
SPANS = st.tuples(HOSTS, HOSTS).map(sorted)


def text_of(span):
    return "-".join(f"192.0.2.{host}" for host in span)


@given(span=SPANS, holes=st.lists(SPANS, max_size=4), gateway=HOSTS, cursor=HOSTS)
def test_round_has_each_address_that_is_not_kept_back_once(span, holes, gateway, cursor):
    settings = {"range": text_of(span), "exclude": list(map(text_of, holes)), "gateway": f"192.0.2.{gateway}"}
    (subnet,) = ClusterNetwork(name="prod", node_network="lan", subnet="192.0.2.0/24", **settings).subnets
    kept_back = {gateway, *(host for first, last in holes for host in range(first, last + 1))}
    hosts = [host for host in range(span[0], span[1] + 1) if host not in kept_back]

    in_turn = sorted(hosts, key=lambda host: host <= cursor)

    assert list(subnet.round_after(f"192.0.2.{cursor}")) == [f"192.0.2.{host}" for host in in_turn]
    assert subnet.addresses_total == len(hosts)
    assert [host for host in range(32) if subnet.hands_out(f"192.0.2.{host}")] == hosts
