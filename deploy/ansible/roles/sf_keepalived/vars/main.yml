---
# A unit and a file of their own leave the package's keepalived.service to the operator.
sf_keepalived_unit: keepalived-fleet.service
sf_keepalived_file: /etc/keepalived/fleet.conf
sf_keepalived_network: "{{ sf_keepalived_found.stdout | from_json }}"
sf_keepalived_probe: >-
  /usr/bin/curl --silent --show-error --fail --globoff --noproxy * --max-time 3 --output /dev/null
