"""The commands about this peer's training: `gossipctl train`, block, unblock, allow and disallow.

Most functions here format one line of the status; a line whose value is None is left out.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from cli.control.command import SHORT, Arguments, Commands, patient, plain, shows, takes_run
from cli.control.runs import roster
from cli.tables import number, pairs, percent, size, table
from daemon.job.life import State
from gossipd.client import Target
from gossipd.quantities import counted, factor_in_words, plan_in_words
from gossipd.tasks.metrics import METRICS, shown, title_of
from learner.metadata.model_figures import OTHER, TOO_GOOD

if TYPE_CHECKING:
    from gossipd.api.metrics import ModelFigures, RoundFigures
    from gossipd.api.training import (
        AllowedNames,
        Influence,
        ResumedTraining,
        SiteShare,
        TimeUse,
        TrainProgress,
        TrainStatus,
        TrustCounts,
        Waiting,
    )

PAUSED = "training is paused after the current batch; to go on: gossipctl train resume"
MAX_AWAITED = 3  # how many peers the line `waiting` names
# Plain words for the daemon's verdicts on what a neighbour's model does for this peer.
INFLUENCE = {"other classes": "helps other classes", "unsure": "not sure"}


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    for name, help in (
        ("block", "exclude a peer from this peer's training"),
        ("unblock", "include a blocked peer again"),
    ):
        command = commands.add(
            name, help, shows(f"train.{name}", plain, "peer"), f"gossipctl {name} bob"
        )
        command.add_argument("peer", help="id, beginning of the id, site, or name")
    for name, help in (
        ("allow", "let the network's jobs use your code or data; without a name: list them"),
        ("disallow", "take that back"),
    ):
        command = commands.add(
            name, help, shows(f"train.{name}", allowed, "names"),
            f"gossipctl {name} ourmodels.resnet:build",
        )  # fmt: skip
        nargs = "*" if name == "allow" else "+"
        command.add_argument("names", nargs=nargs, metavar="NAME", help="package.module:name,"
            " folder:PATH, npz:PATH, csv:PATH or a download such as mnist-download")  # fmt: skip
    train = commands.group("train", "show, pause or stop the training at this peer")
    for name, help, view in (
        ("status", "show the training at this peer and its neighbours", status),
        ("start", "start training again after stop", plain),
        ("stop", "save a checkpoint and stop training, also after restarts", plain),
        ("pause", "pause after the current batch", lambda _: PAUSED),
        ("resume", "continue after pause", resumed),
    ):
        run = _stop if name == "stop" else shows(f"train.{name}", view)
        train.add(name, help, run, f"gossipctl train {name}")
    command = train.add(
        "prepare",
        "choose how a run of an earlier release prepares this peer's data",
        shows("train.prepare", plain, "version"),
        "gossipctl train prepare 1",
    )
    command.add_argument("version", type=int, help="of the preparation (gossipd manual data)")
    takes_run(command)


def resumed(answer: ResumedTraining) -> str:
    """Format the answer of `gossipctl train resume`."""
    # `still` is set if the whole job is paused or stopped, and says by whom.
    if by := answer.get("still"):
        return f"the job stays paused or stopped {by}; to go on: gossipctl job resume"
    return "training goes on"


def allowed(answer: AllowedNames) -> str:
    """Format the answer of `gossipctl allow` and `gossipctl disallow`."""
    names = "\n".join(f"  {name}" for name in answer["allowed"])
    return f"jobs may use:\n{names}" if names else "jobs may use no code or data of yours"


def _stop(target: Target, arguments: Arguments) -> None:
    shows("train.stop", plain)(patient(target, arguments), arguments)


def status(answer: TrainStatus) -> str:
    """Format the answer of `gossipctl train status`."""
    rows = [
        (peer[:SHORT], neighbour["state"], neighbour["round"], neighbour["samples"] or None,
         _influence(neighbour.get("influence")))
        for peer, neighbour in answer["neighbour_states"].items()
    ]  # fmt: skip
    text = "\n\n".join(filter(None, (pairs(progress(answer)), _all_figures(answer))))
    if rows:
        text += "\n\n" + table(("NEIGHBOUR", "STATE", "ROUND", "SAMPLES", "ITS MODEL"), rows)
    if len(shares := answer.get("shares", {})) > 1:
        text += "\n\n" + table(("SITE", "RECORDS", "SHARE"), [*map(_share, shares.values())])
    problems = _problems(answer["trust"])
    return text + "\n\n" + table(("PEER", "PROBLEMS"), problems) if problems else text


def _share(site: SiteShare) -> tuple[str, str, str | None]:
    # A robust rule may count fewer records than a site claims, to limit that site's weight.
    is_cut = site["counted"] < site["records"]
    cut = f" ({site['counted']:,} count, by the robust rule)" if is_cut else ""
    return site["name"], f"{site['records']:,}{cut}", percent(site["share"])


def progress(train: TrainProgress) -> list[tuple[str, Any]]:
    """Return (name, value) lines with the training's state, warnings, round and newest figures."""
    state = train["state"] + (f" ({train['reason']})" if train["reason"] else "")
    return [
        ("training", state),
        *(("ATTENTION", text) for text in train["warnings"] if text != train["reason"]),
        *roster(train.get("roster")),
        ("round", _round(train) if train["rounds"] else None),
        ("merge", _merge(train)),
        ("model", train["model"]),
        ("first weights", train.get("first_weights") or None),
        ("BatchNorm", _batch_norm(train)),
        ("preparation", f"version {train['preparation']}" if train["preparation"] else None),
        ("data part", train["part"]),
        ("unused data", _untrained_parts(train)),
        ("samples", train["samples"] or None),
        ("data changed", train.get("data_changed") or None),
        *(("data note", note) for note in train.get("data_notes") or ()),
        ("loss", number(train["loss"])),
        *_last(train),
        ("best model", _best(train)),
        ("patience", train.get("patience_off") or None),
        *(("not shared", reason) for reason in train.get("not_shared") or ()),
        ("consensus", number(train["consensus_distance"], 3)),
        ("spectral gap", number(train["spectral_gap"], 3)),
        ("staleness", _staleness(train["staleness"])),
        ("round time", _round_time(train)),
        *_time(train.get("time")),
        ("waiting", _waiting(train.get("waiting"))),
    ]


def _batch_norm(train: TrainProgress) -> str | None:
    if not (first := train.get("joint_statistics_from")):
        return None
    if train["round"] >= first:
        return f"trained with the joint statistics since round {first}"
    return f"trains with the joint statistics from round {first}; until then, scores may be low"


def _untrained_parts(train: TrainProgress) -> str | None:
    # Pairs (first, last) of the parts of a shared data set.
    ranges = train["untrained_parts"]
    if not ranges:
        return None
    names = [str(first) if first == last else f"{first} to {last}" for first, last in ranges]
    noun = "part" if ranges[0][0] == ranges[-1][1] else "parts"
    return f"no peer trains {noun} {', '.join(names)}; add peers, or lower partition.parts"


def _round_time(train: TrainProgress) -> str | None:
    """Format the duration of one of the job's rounds; None if it is not known yet."""
    if not train["round_s"]:
        return None
    time = train.get("time")
    # With a plan and until the merge, "round_s" is the time of a whole turn.
    span = time["plan"]["rounds"] if time and time["plan"] and not train["merged"] else 1
    return f"{train['round_s'] / span:.3f} s"


def _time(time: TimeUse | None) -> list[tuple[str, str | None]]:
    if not time or time["steps_share"] is None:
        return []
    rounds = counted(time["rounds"], "round")
    return [
        ("in steps", f"{100 * time['steps_share']:.0f} % of the time, in the last {rounds}"),
        ("traffic", f"{size(time['bytes_sent'])} sent, {size(time['bytes_received'])} received"),
        ("plan", plan_in_words(time["plan"]) if time["plan"] else None),
        ("steps", factor_in_words(time["step_factor"]) or None),
        ("whole models", time.get("whole_models") or None),
        ("limited by", f"{time['limit']}; {time['advice']}" if time["limit"] else None),
        ("left out", time["too_slow"] or None),
    ]


def _waiting(waiting: Waiting | None) -> str | None:
    """Say what share of the last rounds this peer has waited, and for whom."""
    if not waiting or not waiting["share"]:
        return None
    text = f"{100 * waiting['share']:.0f} % of the last rounds"
    for peer in waiting["peers"][:MAX_AWAITED]:
        if share := round(100 * peer["share"]):
            text += f", {share} % for {peer['name']}"
    if waiting["now"]:
        text += f"; now for {', '.join(waiting['now'][:MAX_AWAITED])}"
    return f"{text}; {waiting['advice']}" if waiting["advice"] else text


def _last(train: TrainProgress) -> list[tuple[str, Any]]:
    last = train["last"]
    before = percent(train["accuracy_before"])
    after = percent(train["accuracy_after"])
    is_mixing = train["state"] == State.TRAINING and before and after
    own_metrics = {name: v for name, v in (train["reported"] or {}).items() if name not in METRICS}
    return [
        ("last model", f"round {last['round']}: {last['text']}" if last else None),
        ("its mixing", f"accuracy {before} before, {after} after" if last and is_mixing else None),
        ("reported", reported({"reported": own_metrics}) or None),
    ]


def _all_figures(train: TrainProgress) -> str:
    """Format a table of the figures of the last and the best model. Beside each model is the
    constant answer on the same records.
    """
    # Each column is (title, values by metric, model).
    columns: list[tuple[str, Mapping[str, float | None], ModelFigures]] = []
    for which, model in (("last", train.get("last")), ("best", train.get("best"))):
        if model and model.get("constant"):
            columns.append((f"{which.upper()} MODEL", model["figures"], model))
            columns.append(("CONSTANT", model["constant"], model))
    if not columns:
        return ""
    _, _, first = columns[0]
    model_names = (name for _, figures, _ in columns[::2] for name in figures)  # not the constants
    names = dict.fromkeys([first["main"], *model_names])
    rows: list[list[str | None]] = []
    for name in names:
        values = [figures.get(name) for _, figures, _ in columns]
        cells = [None if value is None else shown(name, value, first["unit"]) for value in values]
        rows.append([title_of(name, first["event"]), *cells])
    rows.append(["held-out records", *(_records(model) for _, _, model in columns)])
    return table(("FIGURE", *(title for title, _, _ in columns)), rows)


def _records(model: ModelFigures) -> str:
    """Format on how many held-out records a model was evaluated: on all, or on one half because the
    other half served to choose it. In that case, `chosen_on` is OTHER ("other records").
    """
    return f"{model['records']} ({'half' if model['chosen_on'] == OTHER else 'all'})"


def reported(figures: RoundFigures) -> str:
    """Format a round's reported metrics, which come from the task or from a training script."""
    return ", ".join(f"{k} {number(v)}" for k, v in (figures.get("reported") or {}).items())


def _staleness(rounds: float | None) -> str | None:
    return None if rounds is None else f"{rounds:.1f} rounds"


def _round(train: TrainProgress) -> str:
    """Format the position in the run, as in "3 of 20 (after 5 of earlier runs), batch 4 of 10"."""
    earlier = train["earlier_rounds"]
    before = f" (after {earlier} of earlier runs)" if earlier else ""
    working = train["state"] in (State.TRAINING, State.PAUSED) and train["steps"]
    within = f", batch {train['step']} of {train['steps']}" if working else ""
    return f"{train['round']} of {train['rounds']}{before}{within}"


def _best(train: TrainProgress) -> str | None:
    if not (best := train["best"]):
        return f"none is chosen: {train['not_chosen']}" if train.get("not_chosen") else None
    loss = number(best["test_loss"])
    figure = percent(best["accuracy"]) or (f"loss {loss}" if loss else "no figure")
    # "by" is the metric by which the model was chosen. An earlier release has not stored it. It has
    # chosen by the loss if it has stored no score, or a score that is the negated loss.
    score = best.get("score")
    is_by_loss = score is None or -score == best["test_loss"]
    by = best.get("by", "loss" if is_by_loss else "training.best_by")
    why = "lowest loss" if by == "loss" else f"best by {title_of(by)}"
    # Such a model has no text either. TOO_GOOD says that the figure is optimistic, because the
    # model was chosen on the same records.
    text = best.get("text") or f"{figure}; {TOO_GOOD}"
    return f"round {best['round']}: {text} ({why}; gossipctl model export --best FILE)"


def _merge(train: TrainProgress) -> str | None:
    # The daemon's verdict on whether all peers have ended with the same model, once it is known.
    if (final := train.get("final_models")) and final["text"]:
        return str(final["text"])
    if not (merged := train["merged"]):
        return None
    if merged["equal"]:
        return "all peers have the same model"
    return f"averaged with {merged['models']} models of other peers after the last round"


def _influence(influence: Influence | None) -> str:
    """Describe how much a neighbour's model helps this peer on its held-out records: the gain, ±
    half of its 95 % interval."""
    if influence is None or influence["gain"] is None or not influence["error"]:
        return ""
    change = f"{100 * influence['gain']:+.1f} ± {100 * influence['error']:.1f} %"
    return f"{INFLUENCE.get(influence['verdict'], influence['verdict'])}: {change}"


def _problems(trust: TrustCounts) -> list[tuple[str, str]]:
    peers = sorted({*trust["refused"], *trust["suspicious"], *trust["blocked"]})
    rows = []
    for peer in peers:
        words = [f"{n} refused: {cause}" for cause, n in trust["refused"].get(peer, {}).items()]
        if rounds := trust["suspicious"].get(peer):
            words.append(f"ignored by the rule for {rounds} rounds")
        if peer in trust["blocked"]:
            words.append("blocked")
        rows.append((peer[:SHORT], ", ".join(words)))
    return rows
