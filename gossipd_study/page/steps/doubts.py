"""The owner's answers to doubts about a table (`gossipd_study.drafts.proposals.doubts`).

Each answer becomes the setting under [data] that --missing or --recode would give, which ends the
doubt. The answer "no" means that the cell stands for itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace

from gossipd.api.previews import CellDoubt, CellRecoding
from gossipd.inputs.columns import NUMBER
from gossipd_study.page.steps.state import Chosen, State
from learner.job.own_words import multiple_text, word_pairs, words_from

MAY_BE_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2},\d{3}")


def unanswered(state: State) -> list[CellDoubt]:
    """The open doubts about those columns of the chosen data that the study uses."""
    if (chosen := state.chosen) is None:
        return []
    doubts = [
        doubt for doubt in chosen.file.get("doubts", ()) if doubt["id"] not in chosen.dismissed
    ]
    if chosen.match:
        return doubts
    kinds = {column["heading"]: column["kind"] for column in (state.draft or {}).get("columns", ())}
    if kinds and state.form.time:
        kinds[state.form.censored_at] = "number"
        if state.form.since:
            dates = (state.form.time, state.form.since, state.form.censored_at)
            kinds.update(dict.fromkeys(dates, "date"))
    return [
        doubt
        for doubt in doubts
        if any(
            kinds.get(heading) in doubt["kinds"]
            for heading in doubt.get("affects", [doubt["heading"]])
        )
    ]


def answered(chosen: Chosen, answers: Mapping[str, object]) -> Chosen:
    """The data with these answers, by the doubts' ids. Raises ValueError with a message."""
    known = {doubt["id"]: doubt for doubt in chosen.file.get("doubts", ())}
    missing, values = (dict(chosen.given.get(key, {})) for key in ("missing", "values"))
    for key, answer in answers.items():
        doubt = known.get(key)
        if doubt is None or not isinstance(answer, bool | str):
            raise ValueError("Answer each of the open questions with yes or no.")
        heading = doubt["heading"]
        name = doubt["name"]
        if answer is True and not doubt["value"]:
            missing[heading] = [*missing.get(heading, ()), doubt["cell"]]
            continue
        if isinstance(answer, str):
            meaning = _typed_number(doubt, answer, chosen.given.get("decimal", ""))
            if doubt.get("topic") == "unit":
                if float(meaning) <= 0:
                    raise ValueError("Enter a factor above 0.")
                meaning = multiple_text(meaning, doubt["value"])
        elif (
            list(doubt["kinds"]) == ["number"] and not doubt["value"]
        ):  # 90+ cannot stand for itself
            raise ValueError(f"Enter the number for which {doubt['cell']} stands.")
        else:
            meaning = doubt["value"] if answer else doubt["cell"]
        words = values.get(name) or chosen.matching.get("values", {}).get(name, {})
        # An entry such as {"male": "male"} says nothing beside another word for that value.
        pairs = [pair for pair in word_pairs(words) if pair != (meaning, meaning)]
        values[name] = words_from([*pairs, (meaning, doubt["cell"])])
    return replace(chosen, given=chosen.given | {"missing": missing, "values": values})


def _typed_number(doubt: CellDoubt, typed: str, decimal_mark: str) -> str:
    """Return the number for which a code stands, with a point. Raises ValueError with a message."""
    text = typed.strip()
    with_point = text.replace(",", ".")
    if "number" not in doubt["kinds"] or not NUMBER.fullmatch(with_point):
        raise ValueError(f"Enter the number for which {doubt['cell']} stands, such as 91 or 0.5.")
    if decimal_mark != "," and MAY_BE_THOUSANDS.fullmatch(text):
        raise ValueError(f"{text} has two meanings. Enter {text.replace(',', '')} or {with_point}.")
    return with_point


def recodings(chosen: Chosen) -> list[CellRecoding]:
    """List what the owner has said that cells stand for.

    A word for one of the study's values is not among them, because `match` shows it."""
    columns = {column["name"]: column for column in (chosen.match or {}).get("columns", ())}
    listed: list[CellRecoding] = []
    for name, words in chosen.given.get("values", {}).items():
        if chosen.match and name not in columns and name not in chosen.file["headings"]:
            continue
        column = columns.get(name, {"heading": name, "values": ()})
        shown = {(entry["value"], entry["yours"]) for entry in column["values"]}
        for value, cell in word_pairs(words):
            if (value, cell) not in shown:
                heading = column["heading"]
                key = f"{heading}={cell}"
                listed.append(
                    {"id": key, "name": name, "heading": heading, "cell": cell, "value": value}
                )
    return listed


def undone(chosen: Chosen, ids: Iterable[str]) -> Chosen:
    """The data without these of its `recodings`. Raises ValueError with a message."""
    for key in ids:
        recoding = next((entry for entry in recodings(chosen) if entry["id"] == key), None)
        if recoding is None:
            raise ValueError("There is no such answer to undo. Reload the page.")
        values = dict(chosen.given["values"])
        pairs = word_pairs(values.pop(recoding["name"]))
        pairs.remove((recoding["value"], recoding["cell"]))
        if pairs:  # an empty entry would confirm the column's values
            values[recoding["name"]] = words_from(pairs)
        chosen = replace(chosen, given=chosen.given | {"values": values})
    return chosen
