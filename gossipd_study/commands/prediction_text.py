"""The text that `gossipctl predict` prints: a model's answers, or what its file says of it."""

from __future__ import annotations

from typing import Any

from cli.tables import number, pairs, percent, table
from gossipd.inputs.columns import UNSEEN
from gossipd.inputs.value_labels import class_labels, with_label
from gossipd.tasks import Task, task_named
from gossipd.tasks.metrics import shown, title_of

SHOWN = 50  # records; a file has them all
SEEN_BEFORE = "if the model was trained on some of these records, it does worse on new ones"


def _has_labels(row: dict[str, Any]) -> bool:
    """Whether a threshold has said which of several labels apply."""
    return isinstance(row["answer"], list)


def answers(reply: dict[str, Any]) -> str:
    """Format the answer of `gossipctl predict`."""
    if "facts" in reply:
        return about(reply["facts"])
    rows = reply["rows"]
    task = task_named(reply["target"])
    first = rows[0]
    count = reply.get("count", len(rows))
    has_right = bool(reply.get("first_right")) or any(row["right"] for row in rows)
    head = ["RECORD", *(name.upper() for name in first["kept"])]
    event = reply.get("event", "")
    labels = reply.get("labels", {})
    if task.has_classes:
        head += ["ANSWER", f"RISK OF {with_label(event, labels)}" if event else "PROBABILITY"]
    else:
        units = reply["units"]
        head += [f"{name} ({units[name]})" if units.get(name) else name for name in first["values"]]
    if _has_labels(first):
        head.append("LABELS")
    if has_right:
        head.append("OBSERVED")
    lines = [_line(row, task, event, labels, has_right=has_right) for row in rows[:SHOWN]]
    text = table(head, lines)
    if count > SHOWN:
        text += f"\n… and {count - SHOWN} more"
        text += "" if "written" in reply else "; --output FILE writes them all"
    below = remarks(reply, reply["notes"])
    if "written" in reply:
        below.append(f"written to {reply['written']}: {count} answers")
    return "\n\n".join(filter(None, [text, _metrics(reply), "\n".join(below)]))


def remarks(answer: dict[str, Any], notes: list[str]) -> list[str]:
    """Return the lines below the answers: what they mean, the `notes`, and how good they are."""
    meaning = task_named(answer["target"]).meaning([*answer["rows"][0]["values"]])
    quality = [_figure(figure, answer["units"]) for figure in answer["figures"]]
    if quality or answer.get("metrics"):
        quality.append(SEEN_BEFORE)
    return [*meaning, *notes, *_cut_off(answer), *quality]


def _event(reply: dict[str, Any]) -> str:
    return with_label(reply["event"], reply.get("labels", {}))


def _cut_off(reply: dict[str, Any]) -> list[str]:
    """What a threshold has done."""
    if (threshold := reply.get("threshold")) is None:
        return []
    what = f"the answer is {_event(reply)}" if reply["event"] else "a label applies"
    return [f"{what} if its probability is above {100 * threshold:g} %"]


def _metrics(reply: dict[str, Any]) -> str:
    """The task's metrics beside those of the best constant answer for these records."""
    units = {reply["units"].get(name, "") for name in reply["rows"][0]["values"]}
    unit = units.pop() if len(units) == 1 else ""
    rows = [
        (
            title_of(name, _event(reply)),
            *(shown(name, both[of], unit) for of in ("model", "constant")),
        )
        for name, both in reply.get("metrics", {}).items()
    ]
    return table(("FIGURE", "MODEL", "CONSTANT ANSWER"), rows) if rows else ""


def _line(
    row: dict[str, Any], task: Task, event: str, labels: dict[str, str], *, has_right: bool
) -> list[Any]:
    cells = [row["record"], *row["kept"].values()]
    values = row["values"]
    right = row["right"]
    if task.has_classes:
        cells += [with_label(row["answer"], labels), percent(values[event or row["answer"]])]
        right = right and with_label(right, labels)
    else:
        cells += (
            percent(v) if task.is_probability(name) else number(v) for name, v in values.items()
        )
    cells += [", ".join(row["answer"])] if _has_labels(row) else []
    if has_right and isinstance(right, dict):
        right = task.truth_text(right) or ", ".join(str(number(value)) for value in right.values())
    return [*cells, right] if has_right else cells


def _figure(figure: dict[str, Any], units: dict[str, str]) -> str:
    """How good the answers are."""
    name = figure["name"]
    records = figure["records"]
    of = f"{name}: " if name else ""
    if "accuracy" in figure:
        return f"{of}{percent(figure['accuracy'])} of {records} answers are right"
    unit = f" {units[name]}" if units.get(name) else ""
    return f"{of}{number(figure['error'])}{unit} from the right number on average ({records})"


def about(facts: dict[str, Any]) -> str:
    """What a model file says of itself."""
    columns = facts.get("columns") or {}
    predicted = sorted(name for name, column in columns.items() if column.get("predict"))
    read = facts.get("inputs") or sorted(
        name for name, column in columns.items()
        if not column.get("predict") and column.get("kind") not in UNSEEN
    )  # fmt: skip
    job = facts.get("job") or {}
    figures = facts.get("figures") or {}
    accuracy = figures.get("accuracy")
    loss = figures.get("loss")
    event = facts.get("event", "")
    unit = columns[predicted[0]].get("unit", "") if len(predicted) == 1 else ""
    others = [
        (title_of(name, event), shown(name, value, unit))
        for name, value in figures.items()
        if name not in ("accuracy", "loss", "records") and isinstance(value, float)
    ]
    lines = [
        ("model", facts["model"]["name"]),
        *_about_base(facts),
        ("job", job.get("name")),
        ("run", facts.get("run")),
        ("round", facts.get("round")),
        ("accuracy", percent(accuracy)),
        ("loss", number(loss)),
        *others,
        ("on held-out", figures.get("records")),
        ("of the site", facts.get("figures_at") if figures else None),
        ("intercepts for", ", ".join(map(str, facts.get("site_intercepts", ())))),
        ("predicts", ", ".join([*predicted, *facts.get("predicts", ())])),
        (
            "classes",
            ", ".join(with_label(code, class_labels(columns)) for code in facts.get("classes", ())),
        ),
        ("from columns", ", ".join(read)),
        ("input", " × ".join(map(str, facts.get("shape", ())))),
        ("made by", ", ".join(f"{k} {v}" for k, v in (facts.get("versions") or {}).items())),
    ]
    return pairs(lines)


def _about_base(facts: dict[str, Any]) -> list[tuple[str, str]]:
    from gossipd.bases.pin import Base  # imported here: few commands need it

    if "base" not in facts:
        return []
    base = Base.read(facts["base"])
    is_frozen = facts["model"].get("trained") == "head"
    return [("base", f"{base}, {'frozen' if is_frozen else 'fine-tuned'}, from {base.origin}")]
