"""Draws for the page what the report draws, in a child process of the daemon."""

from __future__ import annotations

from dataclasses import replace
from typing import cast

from cli.printable import printable_answer
from gossipd.api.study import StudyResults
from gossipd_study.page.drawing import DrawAnswer, DrawValidation
from gossipd_study.report import page
from gossipd_study.report.document import Block, Document, Paragraph, Plot, Section, Survival, Table
from gossipd_study.report.study import findings
from gossipd_study.report.validation import validation_report

FOREST_COLUMNS = 3  # the term, its comparison and its effect; the report has the others too


def draw_answer(question: DrawAnswer) -> str:
    """Draw the survival curves, the ROC curve and the forest plot, as far as a study has them."""
    results = cast("StudyResults", printable_answer(question.results))
    pictures: list[Block] = []
    forests: list[Block] = []
    for section in findings(results):
        for block in section.blocks:
            if isinstance(block, Survival | Plot):
                pictures.append(block)
            elif isinstance(block, Table) and block.forest:
                rows = [row[:FOREST_COLUMNS] for row in block.rows]
                forests.append(Paragraph(section.title))
                forests.append(replace(block, head=block.head[:FOREST_COLUMNS], rows=rows))
    if not (pictures or forests):
        return ""
    section = Section("The answer in pictures", [*pictures, *forests])
    return page.write(Document(results["in_short"]["question"], "", [section]))


def draw_validation(question: DrawValidation) -> str:
    """Write the report of a validation."""
    validation = printable_answer(question.validation)
    origin = printable_answer(question.origin)
    return page.write(validation_report(validation, origin, printable_answer(question.about)))
