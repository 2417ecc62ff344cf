"""What the owner has entered on the page, stored so that a reload or a restart loses nothing.

The file has first rows and tickets. So only the owner can read it, and it lies among the uploads,
which backups leave out.
"""

from __future__ import annotations

import json
import logging
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Literal

import msgspec
import trio

from daemon.storage import audit
from gossipd.api.steps import WithholdingEstimate
from gossipd.fingerprints import fingerprint
from gossipd.system.private import make_private_folder
from gossipd_study.page.steps.uploads import ID, Uploads
from gossipd_study.questions import DraftJob
from gossipd_study.thresholds import EstimateWithholding
from learner.job.data_sources import missing_path, path_of, upload_with
from overlay.identity.keys import write_secret

log = logging.getLogger("gossipd")

UNCLAIMED_S = 3600.0  # until then an upload may be arriving, or be for predictions

View = dict[str, Any]  # goes to the page as it is


@dataclass(frozen=True, slots=True)
class Form:
    """The page's inputs, also half-filled ones. Most are flags of `gossipd init`.

    Columns are named by their headings. No input names a file or code."""

    ticket: str = ""
    address: str = ""
    outcome: str = ""
    kind: Literal["", "category", "number"] = ""
    classes: list[str] = field(default_factory=list)
    time: str = ""
    events: list[str] = field(default_factory=list)
    since: str = ""
    censored_at: str = ""
    kinds: dict[str, str] = field(default_factory=dict)
    descriptions: dict[str, str] = field(default_factory=dict)
    units: dict[str, str] = field(default_factory=dict)
    labels: dict[str, dict[str, str]] = field(default_factory=dict)
    values: dict[str, list[str]] = field(default_factory=dict)
    pretrained: bool = True
    title: str = ""
    purpose: str = ""
    contact: str = ""
    sites: list[str] = field(default_factory=list)
    secure_aggregation: bool = False
    epsilon: float = 0.0
    statistics: bool = False
    compare: str = ""
    reference: str = ""  # a value of `compare`
    arms: list[str] = field(default_factory=list)
    adjust: list[str] = field(default_factory=list)
    regression: Literal["", "linear", "poisson"] = ""
    exposure: str = ""
    entry: str = ""
    least_records: int = 0
    expected_records: int = 0  # of all sites, for the estimate of what is withheld


@dataclass(frozen=True, slots=True)
class Chosen:
    """Uploaded data that are not in use yet."""

    upload: str
    sheet: str = ""  # of a workbook, or the table in a folder
    # The next four are as in `gossipd_study.questions.Shown`.
    given: View = field(default_factory=dict)
    matching: View = field(default_factory=dict)
    file: View = field(default_factory=dict)
    match: View | None = None
    # The ids of the doubts to which the owner said no up to 0.4.0, which stored no setting for it.
    dismissed: list[str] = field(default_factory=list)
    amends: bool = False  # whether the founder drafts an amendment from these data
    matched_to: dict[str, View] = field(default_factory=dict)  # what the study's columns mean
    amended: dict[str, View] = field(default_factory=dict)  # what the changed ones meant before

    @property
    def fingerprint(self) -> str:
        """Of the data, how they are read, and what the study's columns mean."""
        return fingerprint(self.upload, self.sheet, self.given, self.matching, self.matched_to)


@dataclass(frozen=True, slots=True)
class Replaced:
    """The `upload` and the section [data] of a `run`, until its amendment is posted."""

    run: str
    upload: str
    data: View


@dataclass(frozen=True, slots=True)
class Invited:
    """A ticket that is not used yet, the JSON of its `job`, and the `study` of steps.status."""

    ticket: str
    job: str
    study: View
    site: str = ""  # that the mail addresses


@dataclass(frozen=True, slots=True)
class State:
    """All that the page stores for one job."""

    revision: int = 0
    form: Form = field(default_factory=Form)
    step: str = "outcome"  # the founder's, until the study is submitted
    invited: Invited | None = None
    chosen: Chosen | None = None
    draft: View | None = None
    address: str = ""  # as the founder has typed it
    invitations: dict[str, View] = field(default_factory=dict)  # by site, for that address
    in_use: str = ""  # the upload with this peer's data
    empty: list[str] = field(default_factory=list)  # the study's columns without a value in them
    submitted: Form | None = None  # from which the study's last version was drafted
    dismissed: list[str] = field(default_factory=list)  # as in `Chosen`, of the founder's data
    dismissed_in: str = ""  # the upload with those data
    requires_masks: bool = False  # the page, and no operator, has set privacy.secure_aggregation
    matched_to: dict[str, View] = field(default_factory=dict)  # as in `Chosen`, of the data in use
    replaced: Replaced | None = None

    @property
    def is_amending(self) -> bool:
        """Whether the founder is drafting an amendment."""
        return self.chosen is not None and self.chosen.amends

    @property
    def uploads(self) -> set[str]:
        """The ids of the uploads that this job needs."""
        needed = {self.in_use, self.chosen.upload if self.chosen else ""}
        if self.replaced and self.is_amending:
            needed.add(self.replaced.upload)
        return needed - {""}


class Steps:
    """The state of one job. `busy` says what the holder of the `lock` does."""

    def __init__(self, data_dir: Path, job: str = "") -> None:
        """`job` is the id of an added job."""
        self.uploads = Uploads(data_dir)
        self.lock = trio.Lock()
        self.busy = ""
        self.drafted: tuple[DraftJob, str, View] | None = None  # between review and submission
        self.estimated: tuple[EstimateWithholding, WithholdingEstimate] | None = None
        self._file = self.uploads.folder / (f"steps-{job}.json" if job else "steps.json")

    @cached_property
    def state(self) -> State:
        """The current state, which is read from its file at the first use."""
        try:
            stored = json.loads(self._file.read_bytes())
            state = msgspec.convert(stored, State)
        except FileNotFoundError:
            return State()
        except (OSError, ValueError, msgspec.ValidationError) as error:
            log.warning("%s cannot be read (%s), so the page's forms are empty", self._file, error)
            return State()
        if "requires_masks" not in stored and state.in_use:  # submitted with release 0.3.0
            return replace(state, requires_masks=state.form.secure_aggregation)
        return state

    def change(self, **changes: Any) -> None:
        """Store other values of the state's fields. Raises OSError."""
        state = replace(self.state, revision=self.state.revision + 1, **changes)
        make_private_folder(self._file.parent)
        write_secret(self._file, json.dumps(asdict(state)).encode())
        self.state = state

    def tidy(self, source: str) -> None:
        """Delete all unused uploads at a start with this `source`, when no upload is arriving.

        The one in use goes only if other data have replaced it, not after a typing error."""
        in_use = upload.name if (upload := upload_with(path_of(source))) else ""
        if in_use != self.state.in_use and path_of(source) and not missing_path(source):
            self.state = replace(self.state, in_use=in_use, empty=[])
        self.delete_unused({folder.name for folder in self.uploads.folder.glob("*")})

    def needed_uploads(self) -> set[str]:
        """Return the ids of the uploads that this job or another one needs."""
        needed = self.state.uploads
        for file in self.uploads.folder.glob("steps*.json"):
            if file != self._file:
                job = file.stem.partition("-")[2]
                needed |= Steps(self.uploads.folder.parent, job).state.uploads
        return needed

    def delete_unused(self, before: set[str]) -> None:
        """Delete the uploads that were needed only `before`, and old ones that never were."""
        needed = self.needed_uploads()
        for folder in self.uploads.folder.glob("*"):
            if ID.fullmatch(folder.name) and folder.name not in needed:
                with suppress(FileNotFoundError):  # a download has deleted it meanwhile
                    if folder.name in before or time.time() - folder.stat().st_mtime > UNCLAIMED_S:
                        audit.note(self.uploads.folder.parent, "upload.delete", upload=folder.name)
                        self.uploads.remove(folder.name)
