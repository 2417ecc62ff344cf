"""A report's first screen: the question, the answer, and what no reader may miss. Also the limits
of that answer."""

from __future__ import annotations

import re
from collections.abc import Iterator

from cli.report.contributions import warnings
from cli.report.document import Answer, Block, Items, Paragraph
from cli.report.facts import Facts
from cli.report.study import no_results
from learner.metadata.in_short import (
    InShort,
    associations,
    cautions,
    of_one_site,
    of_study,
    on_within,
    question,
)

NOT_COVERED = (
    "This job is private. Its ε covers the models that were sent, but not this report: the figures"
    " on this site's own records are exact. Think of this before you give it to others."
)
WITHOUT_RECORD = (
    "This run has no record of who took part, which versions were used and what happened: it was"
    " trained with an earlier version of gossipd."
)
NO_FIGURE = "The model has no main figure on held-out records here. What is known follows below."
OWN_NOTES = (
    "This site's data have notes, under “Data” in the report's file. They withhold no small"
    " counts, so read them before you pass the file on."
)
CODES = re.compile(r"(.*?): (.*) may stand for a missing value")  # in a note on the data
SCALES = {
    "auroc": "An AUROC of 0.5 is guessing, and 1 ranks all records rightly.",
    "c_index": "A C-index of 0.5 is guessing, and 1 ranks all times rightly.",
    "r2": "An R² of 0 is as good as the mean, and 1 is without error.",
}


def opening(facts: Facts) -> list[Block]:
    """The section "Question and answer"."""
    job, answer = facts.job["job"], facts.answer
    asked = job.get("study", {}).get("purpose", ""), question(job)
    is_own = facts.trains and not answer.get("evaluation")
    found = _own_answer(facts) if is_own else of_study(answer)
    blocks: list[Block] = [Paragraph(text) for text in asked if text]
    if found.sentences:
        figures = [(one.title, one.value, one.note) for one in found.figures]
        blocks.append(Answer(" ".join(found.sentences), figures))
    elif facts.trains:
        blocks.append(Paragraph(NO_FIGURE))
    main = (answer.get("evaluation") or facts.comparison).get("main", "")
    more = [SCALES.get(main, "") * bool(found.figures), facts.verdict * is_own]
    more.append(on_within(answer.get("evaluation") or {}))
    if facts.trains and answer.get("regression"):
        more.append(associations(answer))
    if any(more):
        blocks.append(Paragraph(" ".join(filter(None, more))))
    blocks += warnings(facts.contributions) if facts.trains else []
    return [*blocks, *(Paragraph(text, is_warning=True) for text in _warnings(facts))]


def _own_answer(facts: Facts) -> InShort:
    """From the same figures as the tables below it."""
    found, stands = facts.comparison, facts.status.get("standing", "")
    if model := found.get("models", {}).get("last"):
        figures, constant = (
            {name: one["value"] for name, one in known["figures"].items()}
            for known in (model, found["models"]["constant"])
        )
        last = found | model["counts"] | {"figures": figures, "constant": constant}
        return of_one_site(last, stands, model["figures"].get(found["main"]))
    if facts.status.get("last") or facts.job["job"]["training"].get("patience"):
        return of_one_site(facts.status.get("last") or {}, stands)
    seen, scores = facts.evaluation, facts.evaluation.get("scores") or {}
    figures = {"accuracy": seen.get("accuracy"), **(seen.get("figures") or {})}
    last = {"main": "accuracy", **scores, "figures": figures, "records": seen.get("samples")}
    return of_one_site(last, stands)


def _warnings(facts: Facts) -> Iterator[str]:
    if facts.answer and facts.answer["records"] is None:
        yield no_results(facts.answer)
    yield from cautions(facts.answer)
    notes = facts.record.get("notes") or facts.status.get("data_notes") or ()
    if codes := [f"{found[2]} in {found[1]}" for found in map(CODES.match, notes) if found]:
        listed = re.sub(r" \(\d+ rows?\)", "", "; ".join(codes))  # counts may be small
        yield (
            f"At this site, these numbers were used as real values: {listed}. If they stand for"
            " missing values, the results are wrong."
        )
    if not facts.trains:
        return
    wanted, state = facts.job["job"]["training"]["rounds"], facts.status.get("state")
    if facts.last_round < wanted and state != "finished":
        yield f"This site's model has {facts.last_round} of the {wanted} planned rounds."
    if state == "finished alone":
        yield "This site has finished without the others, so their models may differ from its own."
    if facts.is_private:
        yield NOT_COVERED
    if failed := facts.record.get("failed_epsilon"):
        yield f"{failed}."
    if not facts.record.get("versions"):
        yield WITHOUT_RECORD
    if changed := facts.status.get("data_changed") or facts.record.get("data_changed"):
        yield f"At this site: {changed}"


def limits(facts: Facts) -> list[Block]:
    """Those that follow from the design of this run. The authors know others."""
    found = [*(_of_model(facts) if facts.trains else ()), *_of_statistics(facts)]
    if without := facts.job["job"].get("study", {}).get("without"):
        found.insert(0, f"The study began without {', '.join(without)}.")
    found += [f"At this site: {text}" for text in facts.status.get("warnings", ())]
    if facts.record.get("notes") or facts.status.get("data_notes"):
        found.append(OWN_NOTES)
    return [Items(found)] if found else []


def _of_model(facts: Facts) -> Iterator[str]:
    if not (evaluation := facts.answer.get("evaluation")):
        yield "The answer rests on this site's held-out records. Other sites get other figures."
    elif evaluation["method"] == "cross-validation":
        yield "Cross-validation judges models that were trained like the final one, not that one."
    yield "The validation is internal. Test the model on new records before it guides decisions."
    if facts.is_private:
        yield "Differential privacy adds noise to the training, which usually costs accuracy."
    else:
        yield "Training was not differentially private: the model can tell about single records."


def _of_statistics(facts: Facts) -> Iterator[str]:
    fit, has_curves = facts.answer.get("regression_fit"), bool(facts.answer.get("curves"))
    if fit and not fit["failure"]:
        yield (
            "The regression shows associations, not causes. It has no interactions, and takes each"
            " number's effect as linear."
        )
        if fit["left_out"]:
            yield f"Leaving out incomplete records ({fit['left_out']:,}) can bias the regression."
    has_hazards = (fit and fit["kind"] == "cox") or (facts.trains and facts.task.has_events)
    if has_hazards:
        yield "Hazards are taken as proportional, which was not tested."
    if has_hazards or has_curves:
        yield "Censoring is taken as unrelated to the risk. Competing events count as censoring."
    if facts.answer.get("records"):
        yield "Each site prepared its own records, and the others could not check them."
