"""The steps of `fleet instance import`. Everything that can be refused at once comes before the conversion."""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from fleet.cli.commands.placement import is_refused
from fleet.cli.disk_import import conversion
from fleet.cli.disk_import.run import upload_progress, work_folder
from fleet.cli.guest_import import guest_disks
from fleet.cli.guest_import.adopted import AdoptedGuest
from fleet.cli.guest_import.arrival import Arrival
from fleet.cli.guest_import.boot_choice import choose_boot
from fleet.cli.guest_import.description import limited
from fleet.cli.guest_import.plan import Choices, plan_import
from fleet.cli.guest_import.preview import print_plan, print_verdict
from fleet.cli.guest_import.source_guest import BadGuest, SourceGuest
from fleet.cli.guest_import.uefi_variables import read_variables, write_variables
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.printing.output import console, note, warn
from fleet.cli.printing.steps import steps
from fleet.cli.session import CliContext
from fleet.client import ApiError
from fleet.client.records import Snapshot
from fleet.client.snapshots import ImportOptions
from fleet.model.disks import ROOT
from fleet.model.guest_devices import GuestFirmware
from fleet.storage.formats.image_file import BadImage


@dataclass(slots=True)
class _Verdict:
    problems: list[str]
    placement: dict[str, Any] | None = None

    @property
    def is_accepted(self) -> bool:
        return not self.problems and self.placement is not None and not is_refused(self.placement)


@contextmanager
def _noting_refusal(verdict: _Verdict) -> Iterator[None]:
    try:
        yield
    except ApiError as refusal:
        verdict.problems.append(refusal.message)
    except Misused as error:
        verdict.problems.append("; ".join(filter(None, [str(error), error.hint])))
    except (BadGuest, BadImage) as error:
        verdict.problems.append(str(error))


class GuestImport:
    def __init__(
        self,
        cli: CliContext,
        read_guest: Callable[[], SourceGuest],
        given_disks: Collection[str],
        choices: Choices,
        *,
        is_forced: bool,
    ) -> None:
        conversion.require_qemu_img()
        guest = read_guest()
        self.adopted = AdoptedGuest.described_by(cli.api, guest)
        if self.adopted is not None:
            guest = self.adopted.with_own_disks(guest, given_disks)
            choices = self.adopted.in_own_namespace(choices)
        guest, variables = read_variables(guest)
        self._read_guest = read_guest
        self._cli = cli
        self._guest = guest
        self._is_forced = is_forced
        self._namespace = choices.fields.get("namespace") or cli.namespace
        self._choices = choices
        self._networks = cli.api.networks.list()
        self._source_variables = variables
        kept = [disk for disk in guest.disks if disk.key not in choices.skipped_disks]
        self._inspection = guest_disks.Inspection(kept)
        self._make_plan()
        self._arrival = Arrival(cli, self._plan, self._namespace, self.adopted)
        self._warnings: list[str] = []

    def _make_plan(self) -> None:
        inspection = self._inspection
        boot = choose_boot(self._guest, self._choices, inspection.boot_ways)
        plan = plan_import(boot.guest, self._choices, self._networks)
        warnings = [*boot.warnings, *inspection.warnings, *plan.warnings]
        problems = [*plan.problems, *boot.problems, *inspection.problems(plan)]
        self._plan = replace(plan, warnings=warnings, problems=problems)
        sizes_bytes = {name: inspection.sizes_bytes.get(disk.key, 0) for name, disk in plan.disks.items()}
        self._request = plan.sized_request(sizes_bytes)

    def preview(self, work_dir: Path | None) -> bool:
        """Print the dry run. Return whether the import would be accepted."""
        output = self._cli.output
        verdict = self._verdict()
        with ExitStack() as stack:
            if not verdict.problems:
                with _noting_refusal(verdict):
                    folder = stack.enter_context(work_folder(work_dir))
                    if self._inspection.packed:
                        self._unpack(folder)
                        verdict = self._verdict()
            plan = self._plan
            if verdict.placement is not None and self.adopted is not None:
                plan = replace(plan, warnings=[*plan.warnings, self.adopted.outlook])
            if not output.is_json:  # before the disks are read, which can take long
                print_plan(output, plan, self._request)
            if verdict.is_accepted:
                with _noting_refusal(verdict):
                    self._rehearse(folder)
        if output.is_json:
            disks = {name: {"key": disk.key, "source": disk.reference} for name, disk in plan.disks.items()}
            remarks = {"dropped": plan.dropped, "warnings": plan.warnings, "problems": verdict.problems}
            output.json({"request": self._request, "disks": disks, **remarks, "placement": verdict.placement})
        else:
            print_verdict(output, verdict.problems, verdict.placement)
        return verdict.is_accepted

    def _verdict(self) -> _Verdict:
        verdict = _Verdict(self._problems())
        with _noting_refusal(verdict):
            verdict.placement = self._explain()
        return verdict

    def _rehearse(self, folder: Path) -> None:
        """Raise what the conversion and the upload would raise. Copies are written only if their room is in doubt."""
        conversion.require_space(folder)
        size_bytes_max = sum(map(conversion.copy_bytes_max, self._inspection.sources.values()))
        has_room = size_bytes_max <= conversion.room_bytes(folder)
        try:
            self._check_upload(size_bytes_max)
        except ApiError:
            has_room = False
        if not has_room:
            note("the disks fit into the work folder and the store only if they compress; converting them to find out")
        with steps(console(error=True), lines=False) as bars:
            if has_room:
                guest_disks.rehearse(self._plan, self._inspection, self._guest.digests, bars)
                return
            converted = guest_disks.convert(self._plan, self._inspection, self._guest.digests, folder, bars)
        self._check_upload(sum(path.stat().st_size for path in converted.values()))

    def run(self, work_dir: Path | None) -> dict[str, Any]:
        """Return the result for the user, once the instance is stopped on its node."""
        arrival = self._arrival
        earlier = arrival.earlier_snapshot()
        instance = arrival.instance_from(earlier) if earlier else None
        if earlier is not None and instance is not None:
            note("an earlier run of this command has uploaded the disks; finishing its import")
            with work_folder(work_dir), arrival.using(earlier):  # it sweeps the folder of that run
                return self._result(arrival.wait(instance["uuid"]))
        self._require_accepted()
        try:
            with work_folder(work_dir) as folder:  # within it, SIGTERM and SIGHUP clean up as Ctrl-C does
                if self._inspection.packed:
                    self._unpack(folder)
                    self._require_accepted()
                if earlier is not None:  # the guest may have run since
                    self._cli.api.snapshots.delete(earlier)
                return self._copy(folder)
        except KeyboardInterrupt:
            note("the import was interrupted; repeat the command to import the guest")
            raise

    def _unpack(self, folder: Path) -> None:
        with steps(console(error=True)) as bars:
            self._inspection.unpack(folder, bars)
        self._make_plan()

    def _copy(self, folder: Path) -> dict[str, Any]:
        arrival = self._arrival
        for setting in self._plan.dropped:
            note(f"dropped: {setting}")
        for warning in self._plan.warnings:
            self._warn(warning)
        modification_times = self._inspection.modification_times()
        snapshot = self._upload(folder, modification_times)
        with arrival.using(snapshot):
            if self.adopted is not None:  # the API misses a start and a stop while the node's worker is down
                self._require_unchanged(modification_times)
            created = arrival.create({**self._request, "snapshot": snapshot.uuid})
            for warning in created.get("warnings", ()):
                self._warn(warning)
            return self._result(arrival.wait(created["uuid"], created["operation_id"]))

    def _problems(self) -> list[str]:
        problems = list(self._plan.problems)
        signs = self._guest.signs_of_running or dict.fromkeys(self._inspection.signs_of_running)
        if signs and not self._is_forced:
            remedy = "shut it down; if it is off, or has crashed, --force imports it as it is"
            problems.insert(0, f"the guest seems to run: {', and '.join(signs)}; {remedy}")
        return list(limited(problems))

    def _explain(self) -> dict[str, Any]:
        """Raise ApiError for what no node can change, such as a name or a MAC address in use."""
        if self.adopted is None:
            placement: dict[str, Any] = self._cli.api.request("POST", "/placements/explain", self._request)
        else:
            placement = self.adopted.explain(self._request)
        self._check_upload()
        return placement

    def _check_upload(self, size_bytes: int = 0) -> None:
        unused_name = f"{self._arrival.snapshot_name}-check"  # a killed run may still hold the real name
        self._cli.api.snapshots.check_import(unused_name, size_bytes=size_bytes, namespace=self._namespace)

    def _require_accepted(self) -> None:
        if self.adopted is not None:
            self.adopted.require_stopped()
        problems = self._problems()
        if problems:
            raise Misused("\n".join(problems), "nothing was imported; --dry-run shows the whole plan")
        placement = self._explain()
        if is_refused(placement) and not self._inspection.packed:  # a packed disk may need other nodes
            by_payer = (placement.get("charged_to") or {}).get("refuses")
            refusal = by_payer or {"code": placement["code"], "detail": placement["summary"]}
            raise CliRefusal(refusal, hints=["nothing was uploaded; --dry-run shows each node"])

    def _upload(self, folder: Path, modification_times: Mapping[str, list[int]]) -> Snapshot:
        request = self._request
        with steps(console(error=True)) as bars, self._arrival.uploading():
            converted = guest_disks.convert(self._plan, self._inspection, self._guest.digests, folder, bars)
            if not self._is_forced:
                self._require_unchanged(modification_times)

            firmware = GuestFirmware(request["virtual_hardware"]["firmware"])
            variables = None
            if firmware is not GuestFirmware.BIOS:
                kept_variables = None if self._plan.variables is None else self._source_variables
                variables = write_variables(folder, converted[ROOT], request["arch"], kept_variables)
            options = ImportOptions(
                namespace=self._namespace,
                cpus=request["cpus"],
                memory_mb=request["memory_mb"],
                arch=request["arch"],
                firmware=firmware.of_disk.value,
            )
            snapshot = self._cli.api.snapshots.import_qcow2(
                self._arrival.snapshot_name,
                converted[ROOT],
                {name: path for name, path in converted.items() if name != ROOT},
                variables=variables,
                on_progress=upload_progress(bars),
                **options,
            )
        for path in converted.values():  # the node may need hours
            path.unlink()
        return snapshot

    def _require_unchanged(self, before: Mapping[str, list[int]]) -> None:
        """A block device has no time of its last write, so the description must tell whether its guest has started."""
        after = self._inspection.modification_times()
        signs = [f"{name} has changed" for name in before if before[name] != after[name]]
        if self.adopted is None:  # the API tells that of an adopted guest
            signs += self._read_guest().signs_of_running
        if signs:
            raise Misused(f"the guest ran while its disks were read: {signs[0]}; shut it down, and keep it off")

    def _warn(self, warning: str) -> None:
        warn(warning)
        self._warnings.append(warning)

    def _result(self, instance: Mapping[str, Any]) -> dict[str, Any]:
        result = {name: instance[name] for name in ("uuid", "name", "namespace", "node", "state", "mac_addresses")}
        if self._cli.output.is_json:
            result |= {"dropped": self._plan.dropped, "warnings": self._warnings}
        elif not result["mac_addresses"]:  # a simulated node reports none, which would read as their loss
            del result["mac_addresses"]
        return result
