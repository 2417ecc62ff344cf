"""The result of `gossipctl compare` in words and tables."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Literal

from cli.tables import number, percent, table
from gossipd.quantities import counted, duration
from gossipd.tasks.metrics import form_of, is_larger_better, shown, title_of

if TYPE_CHECKING:
    from gossipd.api.comparison import ModelComparison, RecordCounts
    from gossipd.api.metrics import Interval


MODELS = {
    "constant": "one answer for all records, without a look at them",
    "alone": "a model trained on your data alone",
    "last": "the joint model",
    "best": "the best joint model",
    "at home": "the joint model, trained a little more on your data",
}
EXPORTS = {"best": "--best", "at home": "--home", "alone": "--alone"}
NOBODY = "Nobody has trained with you yet. Later, this shows what joining has brought."


def comparison(answer: ModelComparison) -> str:
    """Format the answer of `gossipctl compare`."""
    if "models" not in answer:
        return _of_numbers(answer)
    models = {name: answer["models"][name] for name in MODELS if name in answer["models"]}
    main = answer["main"]
    unit = answer["unit"]
    rows = [
        (name, interval(main, model["figures"].get(main), unit), _meaning(name, answer))
        for name, model in models.items()
    ]
    parts = [table(("MODEL", _title(main, answer), ""), rows)]
    parts.append("\n".join([verdict(answer), *_remarks(answer)]))
    # The best model has other records, so it cannot stand in one row with the others.
    same = {name: model for name, model in models.items() if name != "best"}
    names = dict.fromkeys(name for model in same.values() for name in model["figures"])
    lines = [
        (
            _title(name, answer),
            *(interval(name, m["figures"].get(name), unit) for m in same.values()),
        )
        for name in names
        if name != "loss" or "log_loss" not in names
    ]
    parts.append(table(("FIGURE", *map(str.upper, same)), lines))
    if len(answer["classes"]) > 2:
        known: dict[str, Literal["alone", "together", "at home"]] = {
            "ALONE": "alone",
            "LAST": "together",
            "AT HOME": "at home",
        }
        known = {head: key for head, key in known.items() if key in answer["all"]}
        by_class = [
            (row["class"], row["records"], *(percent(row[key]) for key in known.values()))
            for row in answer["classes"]
        ]
        parts.append(table(("CLASS", "RECORDS", *known), by_class))
    flags = " | ".join(flag for name, flag in EXPORTS.items() if name in models)
    has_intervals = any(
        interval["low"] is not None for m in same.values() for interval in m["figures"].values()
    )
    brackets = "in brackets: 95 % intervals; " if has_intervals else ""
    records = _records(models["constant"]["counts"], answer)
    end = [f"{records}; {brackets}{duration(answer['seconds'])}"]
    if answer["training"] is not None and "last" in models and not answer.get("private"):
        end.append(f"To take a model home: gossipctl model export [{flags}] FILE")
    return "\n\n".join([*parts, "\n".join(end)])


def verdict(answer: ModelComparison) -> str:
    """What the figures say about joining: the last joint model against the one trained alone."""
    if "models" not in answer:
        return (
            "How sure this is, these numbers cannot say. For intervals and a verdict, let the"
            " script's `evaluate` return its outputs and targets (gossipd manual metrics)."
        )
    word = answer["verdict"]
    main = answer["main"]
    if word == "no_partner":
        return NOBODY
    last = answer["models"]["last"]
    records = _records(last["counts"], answer)
    if word == "too_few":
        return (
            f"{records} are too few for intervals, or to say whether joining has paid. Hold out"
            " more (data.holdout), or try the exported models on other records."
        )
    if word == "no_better_than_constant":
        skill = last["over_constant"].get(main)
        return (
            "The joint model is not clearly better than the constant answer"
            + (f": it is {_difference(skill, answer)}" if skill else "")
            + ". So these records show no gain from joining."
        )
    if word == "unfinished":
        return (
            "There is no verdict: the model of your data alone had too little time to be a fair"
            " opponent. Raise --limit."
        )
    gain = _difference(last["over_alone"][main], answer, "yours alone")
    if word == "unclear":
        return f"{records} show no clear difference: the joint model is {gain}."
    return f"Joining has {'paid' if word == 'paid' else 'not paid yet'}: the joint model is {gain}."


def interval(name: str, figure: Interval | None, unit: str = "") -> str | None:
    """'0.812 (0.741 to 0.868)', or the value alone if records are too few for more."""
    if figure is None:
        return None
    value = shown(name, figure["value"], unit)
    if figure["low"] is None or figure["high"] is None or figure["low"] == figure["high"]:
        return value
    low, high = (shown(name, end).removesuffix(" %") for end in (figure["low"], figure["high"]))
    return f"{value} ({low} to {high})"


def picked(name: str, answer: ModelComparison, *, records: str = "your training records") -> str:
    """With which settings `alone` or `at home` was trained, and why; '' if gossipd has not."""
    choice = answer["models"].get(name, {}).get("picked")
    if choice is None:
        return ""
    rounds = counted(choice["rounds"], "round")
    settings = f"{rounds} at the rate {number(choice['rate'], 2)}"
    if name == "alone":
        settings = f"{choice['model']}, {settings}, penalty {number(choice['penalty'], 2)}"
    elif not choice["rounds"]:
        settings = "the joint model as it is, because more training did not help"
    if not choice["tried"]:
        reason = "there was no time" if choice["folds"] else "training records are too few"
        return f"{settings}; {reason} to try others"
    way = f"{choice['folds']}-fold cross-validation" if choice["folds"] > 1 else "validation"
    tried = f"best of {choice['tried']} settings"
    more = "" if choice["complete"] else "; a higher --limit would try more"
    return f"{settings}; {tried} by {way} on {records}{more}"


def _remarks(answer: ModelComparison) -> Iterator[str]:
    """Sentences about the other models, which do not decide the verdict."""
    models = answer["models"]
    main = answer["main"]
    for name in ("best", "at home") if answer["partners"] else ():
        gain = models.get(name, {}).get("over_alone", {}).get(main)
        choice = models.get(name, {}).get("picked")
        is_same = name == "at home" and choice is not None and not choice["rounds"]
        if gain and gain["low"] is not None and gain["high"] is not None and not is_same:
            subject = "The best model" if name == "best" else "The model at home"
            clear = "" if gain["low"] > 0 or gain["high"] < 0 else ", which may be chance"
            yield f"{subject} is {_difference(gain, answer, 'yours alone')}{clear}."
    loss = models.get("last", {}).get("over_constant", {}).get("log_loss")
    if loss and loss["value"] > 0:
        yield (
            "Do not read the joint model's probabilities as risks: on these records, their log loss"
            " is worse than that of the constant answer."
        )
    for name in ("alone", "at home"):
        if text := picked(name, answer):
            yield f"{name.capitalize()}: {text}."
    for name, (done, wanted) in answer["rounds"].items():
        if done < wanted:
            yield f"{name.capitalize()}: there was time for {done} of {wanted} rounds; see --limit."
    if answer["chosen_on"]:
        yield "The other held-out records have decided when training ends, so they are left out."
    if changed := answer.get("data_changed"):
        yield f"Note: {changed}"
    yield from answer["notes"]


def _meaning(name: str, answer: ModelComparison) -> str:
    model = answer["models"][name]
    if name == "last":
        whose = (
            MODELS[name] if answer["partners"] else "the job's model, without other sites so far,"
        )
        return f"{whose} after round {model['round']}"
    if name == "best":
        constant = model["constant"].get(answer["main"])
        beside = f" (constant: {shown(answer['main'], constant['value'])})" if constant else ""
        records = model["counts"]["records"]
        return (
            f"that of round {model['round']}, on {records} records that did not choose it{beside}"
        )
    return MODELS[name]


def _difference(gain: Interval, answer: ModelComparison, other: str = "") -> str:
    """'better than yours alone by 0.081 (0.020 to 0.140) in AUROC'."""
    name = answer["main"]
    is_better = (gain["value"] > 0) == is_larger_better(name)
    sign = -1 if gain["value"] < 0 else 1
    size: Interval = {"value": abs(gain["value"]), "low": None, "high": None}
    if gain["low"] is not None and gain["high"] is not None:
        size["low"], size["high"] = sorted(sign * end + 0.0 for end in (gain["low"], gain["high"]))
    by = interval(name, size, answer["unit"]) or ""
    by = by.replace(" %", " points") if form_of(name) == "percent" else by
    if not gain["value"]:
        return f"as good{f' as {other}' if other else ''}, with a difference of {by}"
    than = f" than {other}" if other else ""
    return f"{'better' if is_better else 'worse'}{than} by {by} in {_title(name, answer)}"


def _title(name: str, answer: ModelComparison) -> str:
    return title_of(name, answer["event"] or "")


def _records(counts: RecordCounts, answer: ModelComparison) -> str:
    """'200 held-out records (40 groups, 14 of the class died)'."""
    details = [f"{counts['groups']} groups"] if counts["groups"] < counts["records"] else []
    if counts["events"] is not None:
        which = f"of the class {answer['event']}" if answer["event"] else "with the event"
        details.append(f"{counts['events']} {which}")
    text = f"{counts['records']} held-out records"
    return f"{text} ({', '.join(details)})" if details else text


def _of_numbers(answer: ModelComparison) -> str:
    """Format the comparison of a script that gives only figures, and no outputs."""
    write = percent if answer["figure"] == "accuracy" else number
    meanings = {"alone": MODELS["alone"], "together": MODELS["last"]}
    rows = [(write(answer["all"][name]["mean"]), text) for name, text in meanings.items()]
    conclusion = (
        (answer.get("notes") or [verdict(answer)])[0] if answer.get("partners", True) else NOBODY
    )
    figures = table((answer["figure"].upper(), "MODEL"), rows)
    return f"{figures}\n\n{conclusion}\n\n{duration(answer['seconds'])}"
