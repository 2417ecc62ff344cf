"""Puts the owners' choice into words, for the status and for the script's terminal."""

from __future__ import annotations

from typing import cast

from daemon.job.best.ballots import Ballot, Tally
from daemon.job.state.local_peer import LocalPeer
from daemon.job_commands import text_with_job
from gossipd.api.metrics import BestFigures
from gossipd.tasks.metrics import shown, title_of
from learner.metadata.model_figures import SAME, TOO_GOOD, model_figures
from learner.protocol.messages import ChooseCandidate

NONE_CHOSEN = "no best model was chosen, because no owner has shown a score of a joint model"
NOT_CONFIRMED = "{} did not confirm this choice in time, and may have another best model"
NOT_RECEIVED = (
    "the others have chosen the model of round {}, but none has given it to this peer. Export it at"
    " a partner"
)
NO_ROOM = (
    "the owners have chosen the model of round {}, but this peer cannot store it. Free some disk"
    " space, or export it at a partner: gossipctl model export --best FILE"
)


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


def last_lines(local: LocalPeer, tally: Tally, *, has_file: bool) -> list[str]:
    """Tell a script at its end which model was chosen, and by whom. `has_file` is true if this
    peer has exported one."""
    me = local.overlay.my_id
    verdict = tally.verdict()
    lines = []
    if verdict is not None and verdict != tally.ballots[me].verdict:
        lines.append(NOT_RECEIVED.format(verdict.place.round))
    elif verdict is not None and not has_file:
        lines.append(NO_ROOM.format(verdict.place.round))
    if not has_file or (best := local.progress.results.best) is None:
        return lines or [NONE_CHOSEN]
    line = (
        f"the best model is that of round {best['round']}: {best['text']}. Load it with"
        " peer.load_best(), or: gossipctl model export --best FILE"
    )
    lines.append(text_with_job(line, local.added_name))
    if late := tally.undecided - {me}:
        lines.append(NOT_CONFIRMED.format(local.names_of(late)))
    for peer in sorted(local.trainers.live_others() - tally.ballots.keys()):
        cause = "it has no script with the same `best`"
        lines.append(f"{local.name_of(peer)} has no part in this choice: {cause}")
    return lines
