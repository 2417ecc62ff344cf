"""Tells the user of warnings and likely mistakes after a simulated run of a script.

The user does not see the output of the owners' processes, so its warnings are repeated here.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from gossipd.script.model.untrained import differing, explain
from gossipd.trial.folders import deleted_files_note, shared_files_note
from learner.lab.scripts.owners import Owner

MAX_WARNINGS = 5  # the limit for the guards' warnings, and also for the printed warnings
PREFIX = "gossipd: "  # how the lines begin that gossipd prints in a script
ROUTINE = ("waiting: ", "this script has ended in round")  # printed lines that are no warnings
SAME_DATA = (
    "the script has called neither gossipd.part nor gossipd.split before it attached, so all owners"
    " may have the same data"
)
ENDED_EARLY = (
    "some owners' loops ended before the run, so the others trained on without them, and the code"
    " after those loops has run. For equal steps, loop until peer.finished"
)
ALL_ENDED = "all owners' loops ended before the run, and the code after those loops has run"
OWN_PARTS = (
    "each client of Flower scores the model on the data that it chooses, usually its own part. That"
    " favours `alone`, which never meets the others' data. For a fair comparison, let all clients"
    " evaluate on one test set"
)
NO_PATIENCE = "training.patience has no effect in a simulation: all rounds are trained"
CUT_SHORT = "the run has the first owner's `steps`, and other owners plan more"


def notes_on(owners: Sequence[Owner], *, kind: str, run_steps: int) -> list[str]:
    """List the notes about a finished run. `kind` is "gossip" or the name of a baseline, and
    `run_steps` is the number of steps that the run gives each owner.
    """
    notes = []
    first = owners[0].proposal
    if len(owners) > 1 and not first.asked_for_part_at:
        notes.append(SAME_DATA)
    is_flower_client = not first.has_single_steps
    if len(owners) > 1 and kind == "local" and is_flower_client:
        notes.append(OWN_PARTS)
    if all(owner.has_ended and owner.steps == owners[0].steps for owner in owners):
        notes.append(ALL_ENDED)
    elif any(owner.has_ended for owner in owners):
        notes.append(ENDED_EARLY)
    if any(owner.proposal.steps > max(first.steps, run_steps) for owner in owners):
        notes.append(CUT_SHORT)
    if shared := shared_files_note(owner.writes_log for owner in owners):
        notes.append(shared)
    if deleted := deleted_files_note(owner.writes_log for owner in owners):
        notes.append(deleted)
    notes += _untrained_differences(owners)
    notes += _incomplete_means(owners, kind)
    notes += [
        f"owner {owner.number}: {owner.guard_warnings[0]}"
        for owner in owners
        if owner.guard_warnings
    ][:MAX_WARNINGS]
    return notes + list(dict.fromkeys(_printed_warnings(owners)))[:MAX_WARNINGS]


def _untrained_differences(owners: Sequence[Owner]) -> list[str]:
    first = owners[0]
    hashes = first.hello.untrained_hashes
    names = {name for owner in owners for name in differing(owner.hello.untrained_hashes, hashes)}
    buffers = first.layout.names[first.layout.parameters :]
    return explain(sorted(names), buffers, "between the owners", donor="the first owner")


def _incomplete_means(owners: Sequence[Owner], kind: str) -> Iterator[str]:
    counts = Counter(name for owner in owners for name in owner.last_metrics)
    for name, count in counts.items():
        if count < len(owners):
            yield (
                f"in the {kind} run, {name} is a mean over {count} of {len(owners)} owners: the"
                " others give no finite value"
            )


def _printed_warnings(owners: Sequence[Owner]) -> Iterator[str]:
    for owner in owners:
        for line in owner.process.output():
            text = line.removeprefix(PREFIX)
            if line.startswith(PREFIX) and not text.startswith(ROUTINE):
                yield text
