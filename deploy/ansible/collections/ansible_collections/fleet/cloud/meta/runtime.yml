---
# Earlier versions evaluate any text from an inventory as a template, also a tenant's tags.
requires_ansible: ">=2.19.0"
action_groups:
  all:
    - claim
    - grant
    - identity_provider
    - image
    - instance
    - instance_info
    - key
    - namespace
    - network
    - node
    - node_info
    - quota
