"""Puts the owners' choice into words, for the status and for the script's terminal."""

from __future__ import annotations

from typing import cast

from daemon.job.best.ballots import Ballot, Tally, Verdict
from daemon.job.state.local_peer import LocalPeer
from daemon.job_commands import text_with_job
from gossipd.api.metrics import BestFigures
from gossipd.tasks.metrics import shown, title_of
from learner.metadata.model_figures import SAME, TOO_GOOD, model_figures
from learner.protocol.messages import ChooseCandidate

NONE_CHOSEN = "no best model was chosen, because no owner has shown a score of a joint model"
NONE_STORED = "no best model was chosen, because the disk had no room for a candidate"
SOME_NOT_STORED = "the disk had no room for some candidates, so a better model may have been missed"
NOT_CONFIRMED = "{} did not confirm this choice in time, and may have another best model"
NOT_RECEIVED = (
    "the others have chosen the model of round {}, but none has given it to this peer. Export it at"
    " a partner"
)
NO_ROOM = (
    "the owners have chosen the model of round {}, but this peer cannot store it. Free some disk"
    " space, or export it at a partner: gossipctl model export --best FILE"
)
EARLIER_CHOICE = "this peer has only an earlier choice, the model of round {}"


def figures_of(chosen: ChooseCandidate, ballot: Ballot, run: str) -> BestFigures:
    """Describe the best model for the status. `ballot` is this peer's."""
    name = chosen.metric
    figures = model_figures(chosen.round, {name: chosen.score}, chosen_on=SAME)
    text = f"{title_of(name)} {shown(name, chosen.score)} on the records of"
    return cast("BestFigures", figures) | {
        "text": f"{text} {', '.join(chosen.owners)}; {TOO_GOOD}",
        "run": run,
        "score": chosen.score if ballot.by.startswith("+") else -chosen.score,
        "by": name,
        "owners": list(chosen.owners),
        "candidates": ballot.closed,
        "test_loss": chosen.score if name == "loss" else None,
        "accuracy": chosen.score if name == "accuracy" else None,
    }


def last_lines(
    local: LocalPeer, tally: Tally, *, exported: Verdict | None, has_lacked_room: bool
) -> list[str]:
    """Tell a script at its end which model was chosen, and by whom. `exported` is what this peer's
    file has, and `has_lacked_room` is true if it could not store some candidate."""
    me = local.overlay.my_id
    verdict = tally.verdict()
    best = local.progress.results.best
    if verdict is not None and not verdict.is_same_choice(exported):
        # A peer confirms a verdict without its model only if it cannot store that.
        is_confirmed = verdict == tally.ballots[me].verdict
        lines = [(NO_ROOM if is_confirmed else NOT_RECEIVED).format(verdict.place.round)]
        if exported is not None:
            lines.append(EARLIER_CHOICE.format(exported.place.round))
        return lines
    if exported is None or best is None:
        return [NONE_STORED if has_lacked_room else NONE_CHOSEN]
    line = (
        f"the best model is that of round {best['round']}: {best['text']}. Load it with"
        " peer.load_best(), or: gossipctl model export --best FILE"
    )
    lines = [text_with_job(line, local.added_name)]
    if has_lacked_room and tally.ballots.keys() == {me}:  # else the others have held them
        lines.append(SOME_NOT_STORED)
    if late := tally.undecided - {me}:
        lines.append(NOT_CONFIRMED.format(local.names_of(late)))
    for peer in sorted(local.trainers.live_others() - tally.ballots.keys()):
        cause = "it has no script with the same `best`"
        lines.append(f"{local.name_of(peer)} has no part in this choice: {cause}")
    return lines
