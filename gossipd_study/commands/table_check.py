"""`gossipd data check` for a table and a job with columns: check it with a matching."""

from __future__ import annotations

import argparse
import hashlib
import os
import sys
from contextlib import suppress
from dataclasses import replace
from typing import Any

from cli.confirmation import Confirmation
from cli.printable import printable
from daemon.config.remembered import Start
from gossipd.client import ControlError
from gossipd.fingerprints import fingerprint
from gossipd.inputs.proposal import Proposal
from gossipd_study.commands import data
from gossipd_study.commands.matching import (
    FORMS,
    accept,
    corrected,
    how_to_confirm,
    side_by_side,
    warnings,
    with_reading,
    with_recodings,
)
from gossipd_study.questions import CheckData, ProposeMatching
from learner.job.data_sources import path_of
from learner.job.proposal import (
    ALL_KEYS,
    COLUMN_KEYS,
    SEEN,
    Matching,
    confirmed,
    matching_of,
    merged,
    unconfirmed,
    without,
)
from learner.job.settings import Job


def check_table(arguments: argparse.Namespace, source: str, job: Job, start: Start) -> int:
    """Check a table with the proposed matching, and offer to store that. Returns the exit code."""
    confirmation = _confirmation(source, job)
    if arguments.accept or arguments.shown:
        try:
            confirmation.check(arguments.shown)
        except ControlError as error:
            print(f"gossipd: {error}", file=sys.stderr)
            return error.exit_code
    configured = start.config.own_table(job.name)
    stored = merged(configured["matching"], parts=ALL_KEYS)
    if not stored and (others := ", ".join(start.config.data.matchings.keys() - {job.name})):
        print(printable(f"your matching for {others} does not hold for the job {job.name}"))
    # Here --recode adds to the matching, so that it does not hide what is proposed.
    own = data.own_table(arguments, configured) | {"values": configured["values"]}
    check = _TableCheck(arguments, source, job, own)

    proposal = check.propose(stored)
    if proposal is None:
        return 1
    kept = without(stored, proposal.outdated, ("values", "factors", *SEEN))
    for name, difference in proposal.outdated.items():
        print(printable(f"{name}: {difference}; a new matching replaces it"))
    if not proposal.keeps_matching:
        kept = {}
        if names := ", ".join(check.with_flags(kept).get("names", {}).values()):
            print(printable(f"gossipd: --match: the table has no column {names}"), file=sys.stderr)
            return 2
        print(
            printable(f"your matching for {job.name} is for another table; a new one replaces it")
        )

    matching = merged(matching_of(proposal), check.with_flags(kept), parts=ALL_KEYS)
    if arguments.recode:
        matching = with_recodings(matching, [*job.data.columns, *proposal.spare], arguments.recode)
        proposal = check.without_settled_spellings(proposal, matching)
    matching = without(confirmed(matching, proposal), check.still_guessed(kept, matching), SEEN)
    before = stored if proposal.keeps_matching else {}
    is_recoded = merged(matching) != merged(before)
    status = check.show(proposal, matching, confirmation, is_new=is_recoded)
    if status is None:
        return 1
    has_questions = unconfirmed(matching) or any(match.needs_answer for match in proposal.matches)
    if not arguments.accept and (matching != before or has_questions):
        confirmation.note_shown()
    if matching == before:
        if arguments.accept:
            print("nothing new is proposed, so nothing was written")
        return status
    if accept(arguments, start, job.name, matching, confirmation) or not is_recoded:
        return status
    is_misread = any(match.is_misread or match.needs_answer for match in proposal.matches)
    has_flags = arguments.match or arguments.factor or arguments.recode
    if has_flags or is_misread or proposal.outdated:
        return 1
    return check.show_as_stored()


def _confirmation(source: str, job: Job) -> Confirmation:
    """Return what --accept would confirm now.

    The fingerprint is of the table and the job's columns, from which the proposal follows. That of
    the matching itself would not let the owner add corrections to --accept.
    """
    path = os.path.realpath(os.path.expanduser(path_of(source)))
    contents = ""
    if os.path.isfile(path):  # reading a pipe would empty it
        with suppress(OSError), open(path, "rb") as file:  # the check itself reports an error
            contents = hashlib.file_digest(file, "sha256").hexdigest()
    return Confirmation(
        [("data check", path, job.name)],
        fingerprint(job.name, job.data.columns, contents),
        "the table or the job's columns",
        "the same command without --accept and --shown",
    )


class _TableCheck:
    """Asks about one table, with one matching or another."""

    def __init__(
        self, arguments: argparse.Namespace, source: str, job: Job, own: dict[str, Any]
    ) -> None:
        self._arguments = arguments
        self._source = source
        self._columns = job.data.columns
        self._job_text = job.to_json()
        self._own = own

    def with_flags(self, matching: Matching) -> Matching:
        """Add all that the command line says of the table. Raises SchemaError."""
        arguments = self._arguments
        matching = corrected(matching, self._columns, arguments.match, arguments.factor)
        return with_reading(matching, data.own_table(arguments))

    def propose(self, matching: Matching) -> Proposal | None:
        """Return what evidence adds to a matching and the flags; None after a printed error."""
        own = self._own | {"matching": self.with_flags(matching)}
        return data.look(ProposeMatching(self._source, self._job_text, own))

    def without_settled_spellings(self, proposal: Proposal, matching: Matching) -> Proposal:
        """Return the proposal with only those questions about spellings that remain open."""
        own = self._own | {"matching": matching}
        later = data.look(ProposeMatching(self._source, self._job_text, own)) or proposal
        doubts = {match.column: match.spelling_doubts for match in later.matches}
        matches = [
            replace(match, spelling_doubts=doubts.get(match.column, ()))
            for match in proposal.matches
        ]
        return replace(proposal, matches=tuple(matches))

    def still_guessed(self, stored: Matching, matching: Matching) -> list[str]:
        """Return the unconfirmed columns whose `matching` neither evidence nor a flag gives."""
        names = unconfirmed(stored)
        certain = without(stored, names)
        proposal = self.propose(certain) if names else None
        if proposal is None:
            return names
        supported = merged(matching_of(proposal), self.with_flags(certain))
        guessed = []
        for name in names:
            entries = {part: matching.get(part, {}).get(name) for part in COLUMN_KEYS}
            if any(e and e != supported.get(part, {}).get(name) for part, e in entries.items()):
                guessed.append(name)
        return guessed

    def show(
        self, proposal: Proposal, matching: Matching, confirmation: Confirmation, *, is_new: bool
    ) -> int | None:
        """Print the check with a matching. Returns its exit code; None after a printed error."""
        own = self._own | {"matching": matching}
        checked = data.look(CheckData(self._source, self._job_text, own))
        if checked is None:
            return None
        has_codebook = any(
            column.get("description") or column.get("labels") for column in self._columns.values()
        )
        if is_new or has_codebook or self._arguments.codebook or not checked.fits:
            print("\n".join(map(printable, side_by_side(proposal))))
            print(f"to correct this: {FORMS}\n")
            if is_new:
                print("with this matching:")
        status = data.print_check(checked)
        for line in warnings(proposal):
            print(printable(line))
        for name in unconfirmed(matching):
            print(printable(how_to_confirm(matching, name, confirmation)))
        return 1 if any(match.needs_answer for match in proposal.matches) else status

    def show_as_stored(self) -> int:
        """Print the check without the proposal, if the table fits so. Returns the exit code."""
        checked = data.look(CheckData(self._source, self._job_text, self._own))
        if checked is None or not checked.fits:
            return 1
        print("\nthe table also fits without this matching:")
        return data.print_check(checked)
