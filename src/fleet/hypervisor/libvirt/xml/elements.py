"""Small steps that all writers and readers of domain XML share."""

from typing import Any, Final
from xml.etree import ElementTree as ET

NAMESPACE: Final = "urn:fleet:instance"  # marks a domain as fleet's; every libvirt client can read the metadata

ET.register_namespace("fleet", NAMESPACE)


def metadata_of(domain: ET.Element) -> dict[str, str]:
    """Return the attributes of fleet's metadata; a change to them changes the definition. A foreign domain has none."""
    own = domain.find(f"metadata/{{{NAMESPACE}}}instance")
    # A clone has the same metadata, but another uuid.
    return own.attrib if own is not None and own.get("uuid") == domain.findtext("uuid") else {}


def add(parent: ET.Element, tag: str, text: str | None = None, **attributes: Any) -> ET.Element:
    element = ET.SubElement(parent, tag, attributes)
    element.text = text
    return element


def find_or_add(parent: ET.Element, tag: str) -> ET.Element:
    element = parent.find(tag)
    return add(parent, tag) if element is None else element


def remove(root: ET.Element, *paths: str) -> None:
    for path in paths:
        unwanted = root.findall(path)
        for parent in root.findall(f"{path}/.."):
            parent[:] = [child for child in parent if child not in unwanted]
