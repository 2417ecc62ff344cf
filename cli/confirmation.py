"""Lets a flag such as --yes confirm only what an earlier command has shown.

A command that shows something suggests the flag together with `--shown FINGERPRINT`
(`gossipd.fingerprints`). People also type the bare flag, so the command leaves a *note* with the
fingerprint in the user's cache folder.

Rules kept here:
- with --shown, only that fingerprint is confirmed, and notes do not count;
- a bare flag is refused if there are notes on its subject, and none has the current fingerprint.
  Without a note it confirms what is there, as unattended use needs;
- a refusal shows nothing and changes no note, so repeating the command does not help;
- a note ends with a confirmation, or after NOTE_S.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cli.whole_files import written
from gossipd.client import REFUSED, ControlError, Target
from gossipd.fingerprints import changed_meanwhile, differs, fingerprint
from gossipd.system.folders import cache_folder
from gossipd.system.private import make_private_folder

# Long enough to sleep on a decision. One look must not stop an unattended command for good.
NOTE_S = 24 * 3600

Subject = tuple[str, ...]  # a command, and what it is about


def add_shown_flag(command: argparse.ArgumentParser, confirming_flags: str) -> None:
    """Declare --shown for a command that has flags such as --yes."""
    command.add_argument(
        "--shown",
        metavar="FINGERPRINT",
        type=_not_empty,
        help=f"with {confirming_flags}: refuse unless all is as when this fingerprint was shown",
    )


def _not_empty(text: str) -> str:
    if not text:  # as from a shell's variable that is not set
        raise argparse.ArgumentTypeError("give the fingerprint that the command has printed")
    return text


def job_subjects(command: str, target: Target, name: str = "") -> list[Subject]:
    """Return the subjects of a command about a daemon's job: the job as the user has named it, and
    by its `name` if that is known. So a note also holds if the next command names it otherwise.
    """
    daemon = target.url or os.path.realpath(target.socket_path)
    return [(command, daemon, job) for job in {target.job, name or target.job}]


def shown_param(answer: Mapping[str, object]) -> dict[str, object]:
    """Return the parameter `shown` for the method that confirms an answer, unless the daemon is too
    old to know it.
    """
    return {"shown": answer["fingerprint"]} if "fingerprint" in answer else {}


@dataclass(frozen=True, slots=True)
class Confirmation:
    """Something that a command shows or confirms, as it is now."""

    subjects: Sequence[Subject]
    fingerprint: str
    what: str  # for a refusal, as in "the job"
    look_again: str  # the command that shows it

    @property
    def flag(self) -> str:
        """The flag that a suggested command must have."""
        return f"--shown {self.fingerprint}"

    def note_shown(self) -> None:
        """Remember that the user is shown this. Warns if that fails."""
        try:
            if not _notes_folder().is_absolute():
                raise FileNotFoundError("this user has no home folder")
            make_private_folder(_notes_folder())
            for note in self._notes():
                with written(note) as file:
                    file.write(self.fingerprint.encode())
        except OSError as error:
            print(
                f"ATTENTION: what is shown cannot be noted ({error}). To confirm it with a later"
                f" command, add {self.flag}",
                file=sys.stderr,
            )

    def check(self, shown: str | None) -> None:
        """Raise ControlError if the user was shown something else. `shown` is the flag's value."""
        seen = [shown] if shown else self._noted()
        if seen and all(differs(earlier, self.fingerprint) for earlier in seen):
            raise ControlError(REFUSED, changed_meanwhile(self.what, self.look_again))

    def note_confirmed(self) -> None:
        """Let the next bare flag confirm whatever is there by then."""
        for note in self._notes():
            with suppress(OSError):  # a note that stays can only cause a refusal
                note.unlink()

    def _notes(self) -> list[Path]:
        return [_notes_folder() / fingerprint(*subject) for subject in self.subjects]

    def _noted(self) -> list[str]:
        noted = []
        for note in self._notes():
            with suppress(OSError):  # there is none, or `note_shown` has warned
                if time.time() - note.stat().st_mtime < NOTE_S:
                    noted.append(note.read_text("ascii", errors="replace"))
        return noted


def _notes_folder() -> Path:
    return cache_folder() / "shown"
