---
# The folder on the controller that holds the certificate authorities.
sf_secrets_dir: "{{ inventory_dir }}/secrets"
# The address at which the other hosts reach this one.
sf_address: "{{ ansible_host | default(inventory_hostname) }}"
# Further names and addresses for this host's certificates, such as those of a load balancer.
sf_tls_names: []
# How long each certificate is valid. More than 730 counts as 730.
sf_tls_days: 730
# Each host gets successors for this long: ten years, and the time of the warning. 0 issues none.
sf_tls_stock_days: 3700
# A run replaces each certificate in use that expires within this time, and its successors.
sf_tls_renew_days: 90
# true replaces the keys, the certificates and their successors now.
sf_tls_renew: false
# The phase of rotate-secrets.yml: trust (a new authority too), issue (from the new one) or finish (drop the old one).
sf_tls_rotation: ""
# true lets a host change to an unrelated authority, because the old one is lost or the host missed a rotation.
sf_tls_new_ca: false
