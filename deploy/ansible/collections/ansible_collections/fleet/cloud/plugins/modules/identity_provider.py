"""The documentation and the arguments of `fleet.cloud.identity_provider`. Its code is in `action`."""

DOCUMENTATION = r"""
module: identity_provider
short_description: Name the OpenID Connect provider through which people sign in
description:
  - Sets or removes the identity provider. fleet stores it only if the provider answers. Admin only.
  - An option that is left out keeps its value. Another issuer inherits only O(url), and another client no secret.
  - Another issuer, client or groups claim ends all sessions, and so does a removal.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  state:
    description: Whether the cluster shall have a provider.
    type: str
    choices: [present, absent]
    default: present
  issuer:
    description: The provider's address, exactly as its tokens name it. Required for a new provider.
    type: str
  client_id:
    description: The name of fleet at the provider. Required for a new provider.
    type: str
  client_secret_file:
    description: A file on the controller with the client secret. A public client has none. The task never returns it.
    type: path
  url:
    description: The address at which browsers reach fleet, such as its floating address. Required for a new provider.
    type: str
  scopes:
    description: The scopes to ask for. By default, those of C(email), C(profile), C(groups) and C(offline_access)
      that the provider offers. An empty list returns to that.
    type: list
    elements: str
  groups_claim:
    description: The claim that lists a person's groups. For a new provider, the default is C(groups).
    type: str
  provider_ca_file:
    description: A file on the controller with the provider's certificate authority, if it has a private one.
    type: path
seealso:
  - module: fleet.cloud.grant
"""

EXAMPLES = r"""
- name: Let people sign in
  fleet.cloud.identity_provider:
    issuer: https://login.example.org/realms/staff
    client_id: fleet
    client_secret_file: secrets/fleet-client
    url: https://fleet.example.org:13000
"""

RETURN = r"""
identity_provider:
  description: The provider without its secret, or null if there is none. Register C(redirect_uri) at the provider.
  returned: success
  type: dict
  sample: {issuer: "https://login.example.org", client_id: fleet, redirect_uri: "https://fleet.example.org/sign-in/"}
"""
