"""A small Ceph cluster from unpacked packages, for `fleet run --ceph` and the tests."""
