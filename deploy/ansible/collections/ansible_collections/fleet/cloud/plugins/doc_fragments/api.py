"""The documentation that the modules and the inventory plugin share."""


class ModuleDocFragment:
    DOCUMENTATION = r"""
options:
  api_url:
    description:
      - The URL of fleet's API. Separate those of several hosts with commas.
      - The default is E(FLEET_URL), or else C(http://127.0.0.1:13000).
    type: str
  api_namespace:
    description:
      - The namespace to log in to. The default is E(FLEET_NAMESPACE), or else V(system).
    type: str
  api_key:
    description:
      - A key of O(api_namespace). The default is E(FLEET_KEY).
      - Without a key, the login of C(fleet login) is used. Its URL, namespace and CA are then the defaults.
      - Take it from a vault. For an error in the YAML or in a template, Ansible quotes the lines up to its place.
    type: str
  api_key_file:
    description:
      - A file on the controller that holds the key. The default is E(FLEET_KEY_FILE).
    type: path
  ca_file:
    description:
      - The certificate authority of an https URL. The default is E(FLEET_CA_FILE), or else those of the system.
    type: path
requirements:
  - sf-fleet, in the Python that runs Ansible
"""

    MODULE = r"""
attributes:
  action:
    description: Runs on the controller, whichever host the play targets.
    support: full
  action_group:
    description: Takes the C(module_defaults) of C(group/fleet.cloud.all).
    support: full
    membership: [fleet.cloud.all]
  async:
    description: Supports the keyword C(async).
    support: none
  check_mode:
    description: Reports what would change, and changes nothing.
    support: full
  diff_mode:
    description: Shows the values that change.
    support: full
"""
