"""Formats the result of `gossipd local` as a table and as a picture.

The `summary` comes from `cli.local.run.summarise`. Its key `lies` marks a Byzantine peer, and
`weights` has a peer's mixing weights.
"""

from __future__ import annotations

import statistics
from pathlib import Path
from typing import Any

from cli.control.run_table import EARLIER, EARLIER_NOTE, TRAIN_LOSS, result_names
from cli.tables import number, percent, size, table
from daemon.job.life import State
from gossipd.client import USAGE, ControlError
from learner.metadata.model_figures import OTHER

# The most neighbours whose weights are shown. With more, a line of the table would be too long.
MAX_WEIGHTS = 6
# Maps the key of a metric in the summary to its name among a model's `figures`.
FIGURES = {"accuracy": "accuracy", "test_loss": "loss"}


def report(summary: dict[str, Any], *, of_script: bool = False) -> str:
    """Format a table with one line for each peer, and a summary below it.

    LOSS is the training loss, and MISSED counts the partners' models that did not arrive.
    """
    summary, notes = _with_unbiased_figures(summary)
    scores = _score_columns(summary["peers"], of_script=of_script)
    if any(cell.startswith(EARLIER) for cells in scores.values() for cell in cells if cell):
        notes.append(EARLIER_NOTE)
    head = ("PEER", "ROUND", *scores, "DISTANCE", "MISSED", "SENT", "OWN WEIGHT", "WEIGHTS")
    rows = [
        (
            peer["name"] + (" (malicious)" if peer["lies"] else ""),
            peer["round"],
            *(cells[place] for cells in scores.values()),
            number(peer["consensus_distance"], 3),
            peer["missing"],
            size(peer["bytes_sent"]),
            number(peer["own_weight"]),
            _weights(peer["weights"]),
        )
        for place, peer in enumerate(summary["peers"])
    ]
    words = [f"{len(rows)} peers, {summary['rounds']} rounds in {summary['training_s']:.1f} s"]
    if liars := sum(peer["lies"] for peer in summary["peers"]):
        words.append(f"{liars} malicious ({summary['attack']})")
    if summary["mean_accuracy"] is not None:
        honest = " of the honest peers" if liars else ""
        words.append(f"mean accuracy{honest} {percent(summary['mean_accuracy'])}")
    if summary["mean_test_loss"] is not None:
        words.append(f"mean test loss {number(summary['mean_test_loss'])}")
    if summary["consensus_distance"] is not None:
        words.append(f"consensus distance {summary['consensus_distance']:.1e}")
    words.append(f"{summary['seconds']:.0f} s in total")
    alone = [peer["name"] for peer in summary["peers"] if peer["state"] == State.FINISHED_ALONE]
    if alone and len(rows) > 1:
        words.append(f"ALONE at the end, without partners to mix with: {', '.join(alone)}")
    # A shortfall is the daemon's note on why a peer's model is not clearly better than the constant
    # answer, and on what to do about that.
    shortfalls = [
        f"{peer['name']}: {peer['shortfall']}"
        for peer in summary["peers"]
        if peer.get("shortfall") and not peer["lies"]
    ]
    return "\n".join([table(head, rows), "", ", ".join(words), *notes, *shortfalls])


def _score_columns(peers: list[dict[str, Any]], *, of_script: bool) -> dict[str, list[str | None]]:
    """Return the peers' losses and scores by title. A script gets the columns that it fills."""
    columns = {
        "LOSS": [number(peer["loss"]) for peer in peers],
        "ACCURACY": [percent(peer["accuracy"]) for peer in peers],
        "TEST LOSS": [number(peer["test_loss"]) for peer in peers],
    }
    if not of_script:
        return columns
    final = [_final_cells(peer) for peer in peers]
    # `result_names` keeps the metrics that describe the model, and drops speeds and counters.
    for name in result_names({name: None for cells in final for name in cells}):
        columns[name] = [cells.get(name) for cells in final]
    return {title: cells for title, cells in columns.items() if any(cells)}


def _final_cells(peer: dict[str, Any]) -> dict[str, str]:
    """Format a script's own metrics: those of its final model, or else the newest ones. The sign
    EARLIER marks a value that is not from the last round.
    """
    metrics = peer["final_metrics"] or peer["reported"] or {}
    has_own_column = {
        TRAIN_LOSS: True,
        "accuracy": peer["accuracy"] is not None,
        "loss": peer["test_loss"] is not None,
    }
    return {
        name: f"{EARLIER if name in peer['earlier_metrics'] else ''}{number(value)}"
        for name, value in metrics.items()
        if value is not None and not has_own_column.get(name)
    }


def _with_unbiased_figures(summary: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return the summary without the bias of early stopping (`patience`), and a note if it changed.

    Metrics that include the choosing half are too good. So the "figures" of each peer's `last`
    model replace them. Its "chosen_on" is OTHER if these are from the reporting half.
    """
    lasts = [peer.get("last") or {} for peer in summary["peers"]]
    if not any(last.get("chosen_on") == OTHER for last in lasts):
        return summary, []
    peers = [
        peer | {key: last["figures"].get(name) for key, name in FIGURES.items()} if last else peer
        for peer, last in zip(summary["peers"], lasts, strict=True)
    ]
    means = {}
    for key in FIGURES:
        known = [peer[key] for peer in peers if not peer["lies"] and peer[key] is not None]
        means[f"mean_{key}"] = statistics.fmean(known) if known else None
    note = "Figures are of the last models, on the held-out records that patience did not look at."
    return summary | means | {"peers": peers}, [note]


def _weights(weights: dict[str, float]) -> str:
    words = [f"{name} {number(weight)}" for name, weight in sorted(weights.items())]
    return ", ".join([*words[:MAX_WEIGHTS], *(["…"] if len(words) > MAX_WEIGHTS else [])])


def draw(summary: dict[str, Any], path: Path) -> None:
    """Plot each honest peer's test loss and accuracy, if any, over the rounds. Without a test loss,
    plot only the consensus distance. Raises ControlError.
    """
    from matplotlib.figure import Figure

    # One panel is drawn for each entry: the key in a peer's history, and the label of the axis.
    keys = {"accuracy_after": "held-out accuracy", "test_loss": "test loss"}
    if summary["mean_accuracy"] is None:
        del keys["accuracy_after"]
    if summary["mean_test_loss"] is None:
        keys = {"consensus_distance": "relative consensus distance"}
    figure = Figure(figsize=(5.5 * len(keys), 4.5), layout="constrained")
    panels = figure.subplots(1, len(keys), squeeze=False)[0]
    for axes, (key, label) in zip(panels, keys.items(), strict=True):
        for peer in [peer for peer in summary["peers"] if not peer["lies"]]:
            seen = [(r["round"], r[key]) for r in peer["history"] if r.get(key) is not None]
            axes.plot([x for x, _ in seen], [y for _, y in seen], label=peer["name"])
        axes.set_xlabel("round")
        axes.set_ylabel(label)
        axes.grid(alpha=0.25)
        if key == "consensus_distance":
            axes.set_yscale("log")
    figure.axes[-1].legend(fontsize=8, frameon=False)
    figure.suptitle(summary["job"])
    try:
        figure.savefig(path, dpi=120)
    except (OSError, ValueError) as error:
        raise ControlError(USAGE, f"cannot write {path}: {error}") from None
