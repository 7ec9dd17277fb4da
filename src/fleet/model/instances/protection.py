"""Who holds an instance's protection. Only the admin lifts the admin's."""

from enum import StrEnum


class Protector(StrEnum):
    ADMIN = "admin"
    OWNER = "owner"  # of the instance's namespace


def protector_of(*named: str | None, protected: bool) -> Protector | None:
    """Return the holder of a protection that one or more records show. In doubt, it is the admin.

    stored(0.5.0): its domains and snapshots name no holder.
    """
    if not protected:
        return None
    return Protector.OWNER if set(filter(None, named)) == {Protector.OWNER} else Protector.ADMIN


def way_to_lift(uuid: str, protector: str | None) -> str:
    command = f"`fleet instance update {uuid} --unprotect`"
    return f"the admin's {command}" if protector == Protector.ADMIN else command
