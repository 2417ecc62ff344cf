"""Lets a flag such as --yes confirm only what an earlier command has shown.

A command that shows something suggests the flag together with `--shown FINGERPRINT`
(`gossipd.fingerprints`). People also type the bare flag, so the command leaves a *note* with the
fingerprint in the user's cache folder.

Rules kept here:
- with --shown, only that fingerprint is confirmed, and notes do not count;
- a bare flag is refused if there are notes on its subject, and none has the current fingerprint.
  Without a note it confirms what is there, as unattended use needs, unless that needs a look;
- a command that names no job may be meant for the last job that asked, so that note counts too;
- a refusal shows nothing and changes no note, so repeating the command does not help;
- a note ends only with a confirmation, also one that the daemon got from elsewhere.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from cli.whole_files import written
from gossipd.client import REFUSED, ControlError, Target
from gossipd.fingerprints import changed_meanwhile, differs, fingerprint
from gossipd.system.folders import cache_folder
from gossipd.system.private import make_private_folder

OTHER_JOB = (
    "nothing was confirmed, because your last look was at another job; name the one that you"
    " mean: gossipctl --job NAME …"
)

Subject = tuple[str, ...]  # a command, and what it is about


def add_shown_flag(command: argparse.ArgumentParser, confirming_flags: str = "") -> None:
    """Declare --shown for a command that confirms something, by itself or with these flags."""
    condition = f"with {confirming_flags}: " if confirming_flags else ""
    command.add_argument(
        "--shown",
        metavar="FINGERPRINT",
        type=_not_empty,
        help=f"{condition}refuse unless all is as when this fingerprint was shown",
    )


def _not_empty(text: str) -> str:
    if not text:  # as from a shell's variable that is not set
        raise argparse.ArgumentTypeError("give the fingerprint that the command has printed")
    return text


@dataclass(frozen=True, slots=True)
class _Note:
    """What was shown. The first three fields are those of its `Confirmation`."""

    fingerprint: str
    job_id: str | None
    last_confirmed: str
    is_partial: bool


@dataclass(frozen=True, slots=True)
class Confirmation:
    """Something that a command shows or confirms, as it is now."""

    subjects: Sequence[Subject]  # a look is noted under each
    fingerprint: str
    what: str  # for a refusal, as in "the job"
    look_again: str  # the command that shows it
    checked: Sequence[Subject] = ()  # whose notes bind a bare flag; by default the `subjects`
    job_id: str | None = None  # None if it is about no job
    last_confirmed: str = ""  # what the daemon has last had confirmed, by any client
    why_look: str = ""  # if set, a bare flag counts only after a look at the whole, for this reason

    @property
    def flag(self) -> str:
        """The flag that a suggested command must have."""
        return f"--shown {self.fingerprint}"

    def note_shown(self, *, is_partial: bool = False) -> None:
        """Remember that the user is shown this. Warns if that fails.

        A look at a part, such as a job's code, does not replace a look at the whole.
        """
        earlier = [note for note in self._read(self.subjects) if note.job_id == self.job_id]
        if is_partial and not all(note.is_partial for note in earlier):
            return
        note = _Note(self.fingerprint, self.job_id, self.last_confirmed, is_partial)
        try:
            if not _notes_folder().is_absolute():
                raise FileNotFoundError("this user has no home folder")
            make_private_folder(_notes_folder())
            for subject in self.subjects:
                with written(_note_file(subject)) as file:
                    file.write(json.dumps(asdict(note)).encode())
        except OSError as error:
            print(
                f"ATTENTION: what is shown cannot be noted ({error}). To confirm it with a later"
                f" command, add {self.flag}",
                file=sys.stderr,
            )

    def check(self, shown: str | None) -> None:
        """Raise ControlError if the user was shown something else. `shown` is the flag's value."""
        if shown:
            seen = [shown]
        else:
            notes = self._read(self.checked or self.subjects)
            seen = [note.fingerprint for note in notes]
            if notes and all(self._is_of_other_job(note) for note in notes):
                raise ControlError(REFUSED, OTHER_JOB)
            is_read = any(
                note.fingerprint == self.fingerprint and not note.is_partial for note in notes
            )
            if self.why_look and not is_read:
                unread = f"nothing was confirmed, because {self.why_look}"
                raise ControlError(REFUSED, f"{unread}; read it first: {self.look_again}")
        if seen and all(differs(earlier, self.fingerprint) for earlier in seen):
            raise ControlError(REFUSED, changed_meanwhile(self.what, self.look_again))

    def note_confirmed(self) -> None:
        """Let the next bare flag confirm whatever is there by then."""
        for subject in self.subjects:
            if not any(self._is_of_other_job(note) for note in self._read([subject])):
                with suppress(OSError):  # a note that stays can only cause a refusal
                    _note_file(subject).unlink()

    def _is_of_other_job(self, note: _Note) -> bool:
        are_known = None not in (note.job_id, self.job_id)
        return are_known and note.job_id != self.job_id

    def _was_confirmed_since(self, note: _Note) -> bool:
        # A withdrawal empties `last_confirmed`, which confirms nothing.
        is_other = self.last_confirmed not in ("", note.last_confirmed)
        return is_other and note.job_id == self.job_id

    def _read(self, subjects: Sequence[Subject]) -> list[_Note]:
        """Return the notes on these subjects that have not ended."""
        notes = []
        for file in map(_note_file, subjects):
            try:
                note = _Note(**json.loads(file.read_bytes()))
            except (OSError, ValueError, TypeError):  # there is none, or `note_shown` has warned
                continue
            if not self._was_confirmed_since(note):
                notes.append(note)
        return notes


def job_confirmation(
    command: str,
    target: Target,
    answer: Mapping[str, Any],
    *,
    current: str,
    what: str,
    look_again: str,
    asks: bool = True,
) -> Confirmation:
    """Return the confirmation of a daemon's `answer` about one of its jobs.

    `current` is its fingerprint, and `asks` whether it has anything to confirm now.
    """
    daemon = target.url or os.path.realpath(target.socket_path)
    job_id = answer["job_id"]
    own: list[Subject] = [(command, daemon, "id", job_id)]
    with_last_asked = [*own, (command, daemon)]
    return Confirmation(
        with_last_asked if asks else own,
        current,
        what,
        look_again,
        checked=own if target.job else with_last_asked,
        job_id=job_id,
        last_confirmed=answer.get("approved_run", ""),
    )


def _note_file(subject: Subject) -> Path:
    return _notes_folder() / fingerprint(*subject)


def _notes_folder() -> Path:
    return cache_folder() / "shown"
