"""The folder POOL/UUID.SUFFIX, which keeps disks that no guest uses any more."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from fleet.model.disks import ROOT
from fleet.model.storage.leftovers import ENTRY_NAME
from fleet.storage.directory.disk_files import OVERLAY, files_of
from fleet.storage.directory.removal import remove_or_set_aside
from fleet.storage.files import files_in, is_present, make_folder, rename_durably, sync_folder
from fleet.storage.formats.image_links import HEADER_BYTES_MAX, UnknownLinks, read_links
from fleet.storage.home import TPM_STATE, VARIABLES
from fleet.storage.pool import Aside


@dataclass(frozen=True, slots=True)
class AsideFolder(Aside):
    guest_folder: Path
    suffix: str

    @property
    def path(self) -> Path:
        return self.guest_folder.with_name(f"{self.guest_folder.name}.{self.suffix}")

    def take_all(self) -> None:
        if is_present(self.guest_folder) and not is_present(self.path):
            self.guest_folder.rename(self.path)

    def take(self, name: str, *, with_variables: bool = True) -> None:
        if self._receipt(name) in files_in(self.path):
            return
        self.path.mkdir(mode=0o700, exist_ok=True)
        sync_folder(self.path.parent)
        for file in _parts(self.guest_folder, name) if with_variables else files_of(self.guest_folder, name):
            rename_durably(file, self.path / file.name)
            sync_folder(self.guest_folder)
        if not with_variables:  # with a receipt, `give_back` would delete the variables as a replacement
            return
        temporary = self._receipt(name).with_suffix(".new")
        temporary.touch()
        rename_durably(temporary, self._receipt(name))

    def has_whole(self, name: str) -> bool:
        return self._receipt(name) in files_in(self.path) and bool(_parts(self.path, name))

    def give_back(self, name: str) -> None:
        originals = _parts(self.path, name)
        if self._receipt(name) in files_in(self.path):
            if originals:
                for replacement in _parts(self.guest_folder, name):
                    replacement.unlink(missing_ok=True)
            self._receipt(name).unlink(missing_ok=True)
        for file in originals:
            make_folder(self.guest_folder)  # the undoing of its replacement may have removed it
            rename_durably(file, self.guest_folder / file.name)
        with suppress(OSError):  # it is gone, or has other disks
            self.path.rmdir()

    def rename(self, suffix: str) -> None:
        with suppress(FileNotFoundError):
            rename_durably(self.path, AsideFolder(self.guest_folder, suffix).path)

    def delete(self) -> None:
        remove_or_set_aside(self.path, self.guest_folder)

    def location(self, name: str | None = None) -> str | None:
        if name is None:
            return str(self.path) if is_present(self.path) else None
        return min(map(str, files_of(self.path, name)), default=None)

    def _receipt(self, name: str) -> Path:
        """While this file exists, whatever the guest's folder has of the disk is a replacement."""
        return self.path / f".{name}.taken"


def bases_of_aside_disks(pool: Path) -> set[Path] | None:
    """Return the backing files of the root disks that were set aside. None: libvirt has closed a disk to this user."""
    bases: set[Path] = set()
    for folder in files_in(pool, "*.*"):
        if not ENTRY_NAME.fullmatch(folder.name):
            continue
        try:
            with (folder / OVERLAY).open("rb") as overlay:
                bases.update(Path(link.name) for link in read_links(overlay.read(HEADER_BYTES_MAX), "qcow2"))
        except (FileNotFoundError, NotADirectoryError, UnknownLinks):
            continue
        except PermissionError:
            return None
    return bases


def _parts(folder: Path, name: str) -> list[Path]:
    """The UEFI variables say how the root disk boots, and the TPM may have its key. So they go with it."""
    firmware_state = [*files_in(folder, VARIABLES), *files_in(folder, TPM_STATE)] if name == ROOT else []
    return [*firmware_state, *files_of(folder, name)]
