---
# All addresses of the machine: the default answers only to the machine itself.
sf_api_host: 0.0.0.0
# Required: signs the tokens. Generate it with `openssl rand -hex 32` and keep it in a vault.
sf_auth_secret: ""
sf_cluster_config:
  SHOW_NODES_TO_TENANTS: false
