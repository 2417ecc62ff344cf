"""The owner's answers to doubts about a table (`gossipd_study.drafts.proposals.doubts`).

Yes becomes a setting under [data], which ends the doubt. No holds for the chosen file alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from gossipd.api.previews import CellDoubt
from gossipd_study.page.steps.state import Chosen, State

ONLY_TWO = "No further spelling can be joined. Replace “{cell}” in your file, and choose it again."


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
    return [doubt for doubt in doubts if kinds.get(doubt["heading"]) in doubt["kinds"]]


def answered(chosen: Chosen, answers: Mapping[str, object]) -> Chosen:
    """The data with these answers, by the doubts' ids. Raises ValueError with a message."""
    known = {doubt["id"]: doubt for doubt in chosen.file.get("doubts", ())}
    missing, values = (dict(chosen.given.get(key, {})) for key in ("missing", "values"))
    dismissed = [*chosen.dismissed]
    for key, is_so in answers.items():
        if (doubt := known.get(key)) is None or not isinstance(is_so, bool):
            raise ValueError("Answer doubt of the open questions with yes or no.")
        heading, name, value = doubt["heading"], doubt["name"], doubt["value"]
        if not is_so:
            dismissed.append(key)
        elif not value:
            missing[heading] = [*missing.get(heading, ()), doubt["cell"]]
        else:
            words = values.get(name) or chosen.matching.get("values", {}).get(name, {})
            if str(words.get(value, value)).casefold() != value.casefold():
                raise ValueError(ONLY_TWO.format(**doubt))
            values[name] = words | {value: doubt["cell"]}
    given = chosen.given | {"missing": missing, "values": values}
    return replace(chosen, given=given, dismissed=dismissed)
