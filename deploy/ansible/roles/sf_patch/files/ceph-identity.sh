# shellcheck shell=bash
# Prints the host's name, its addresses, and the Ceph servers that run on it, also in containers: one line each.
set -eu
hostname
hostname --all-ip-addresses
{ grep -hsxE 'ceph-(osd|mon)' /proc/[0-9]*/comm || true; } | sort --unique | xargs echo
