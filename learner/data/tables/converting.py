"""Converts one column of a table to its kind in the job, and reports what is wrong with it.

*Odd* cells are neither empty nor of the column's kind. A numeric column's *levels* are its numbers,
if the job lists them. A category may have hash buckets, which take the values that the job does not
list. `known` is always a sample of a column's numbers, without the missing ones. `suspicions` has
the statistical tests.

For example, the job lists the values "female" and "male", and the owner's table has "f" and "m".
The owner then writes `sex = {female = "f", male = "m"}` under [data.values]. An empty entry,
`sex = {}`, confirms the table's values as they are.

Rules kept here:
- a column is checked in the same way whether its cells came as numbers or as texts;
- every problem names a next step. Only the owner knows which word means which value, so hints do
  not guess: the owner would paste the guess without checking it;
- an entry in `data.values` or `data.factors` is the owner's answer, and the question is not asked
  again.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import partial

import numpy

from gossipd.inputs import columns as rules
from gossipd.inputs.negatives import with_minus
from gossipd.inputs.preparation import SIGNED, SPACED
from gossipd.inputs.units import BRACKETS, remark_in
from gossipd.inputs.words import bucket
from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.quantities import counted
from learner.data.messages import AS_MISSING, OwnSetting, suffixed
from learner.data.tables import suspicions
from learner.data.tables.encoding import as_rule
from learner.data.tables.files.cells import Cells, Mask, Numbers, number_text
from learner.data.tables.files.notation import MOSTLY, as_plain_number, has_spaced_number, named
from learner.data.tables.files.reading import Table
from learner.data.tables.own_codes import date_text, in_jobs_words
from learner.data.tables.value_labels import by_labels
from learner.job import reasons
from learner.job.columns import DATE_NUMBERS, SPREADSHEET, YES_OR_NO, Column, OwnTable
from learner.job.own_words import OwnWords, all_words, word_pairs
from learner.schema import toml_value

MAX_HINTED = 20  # the most values that a hint lists
CORRECT_OR_ADD = Remedy(
    "correct these cells, or ask the job's author to add such values",
    page="correct these cells, or ask the study's contact to add such values",
)
ADD_CLASSES = Remedy(
    "if they are more classes, ask the job's author to add them",
    page="if they are more classes, ask the study's contact to add them",
)


@dataclass(frozen=True, slots=True)
class Note:
    """What the owner should know about a `column` of the job, or about the table if that is ''."""

    column: str
    message: Message
    # Whether the message has the file's line numbers of the cells.
    names_lines: bool = field(default=False, kw_only=True)
    # Whether it asks about numbers that may be codes for missing values.
    asks_about_codes: bool = field(default=False, kw_only=True)

    def with_column(self) -> Message:
        """Return the message with the column's name before it."""
        return self.message.prefixed(f"{self.column}: ") if self.column else self.message

    def __str__(self) -> str:
        return str(self.with_column())


@dataclass(frozen=True, slots=True)
class Problem(Note):
    """A reason why a table does not fit the job. The message is only for the table's owner."""

    # From `learner.job.reasons`. Other peers learn only this code and the column.
    code: str
    is_guess: bool = False  # true if only the distribution of the numbers suggests the problem


@dataclass(slots=True)
class Conversion:
    """The conversion of one column. The caller uses `before_labels`, and then `values`, which picks
    the method for the column's kind. The methods add what they find to `problems` and `notes`.
    """

    table: Table
    name: str
    here: str
    column: Column
    own: OwnTable
    problems: list[Problem] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)

    def before_labels(self, cells: Cells) -> Cells:
        """Replace the owner's words now, if some cells have the job's value labels.

        The caller next turns these labels into codes. If the words were replaced after that, in
        `values`, a cell could be translated twice: if the job labels 1 as "female", and the
        owner's word for the job's 0 is "1", a cell "female" would become 1 and then 0.
        """
        words = self.own.values.get(self.name)
        if not words or by_labels(cells, self.column, all_words(words)) is None:
            return cells
        is_category = self.column.kind == "category"
        cells = in_jobs_words(cells, words) if is_category else self._in_jobs_words(cells)
        # An empty entry keeps `values` from applying the words again.
        self.own = replace(self.own, values={self.name: {}})
        return cells

    def values(self, cells: Cells, empty: Mask) -> Numbers:
        """Convert the cells to float64 [n], with NaN for a missing value. A category becomes its
        index, a date its days since 2000, and a text its hash. `empty` marks the rows without a
        value.
        """
        self._check_brackets()
        # `cells.texts` may also list texts that occur only in other chunks of a long file. So check
        # that some row has the error, such as #DIV/0!.
        error_texts = filter(rules.SHEET_ERROR.fullmatch, cells.texts)
        if errors := [text for text in error_texts if cells.rows_with([text]).any()]:
            lines = self.table.places(cells.rows_with(errors))
            message = Message(f"spreadsheet errors are missing values: {named(errors)} ({lines})")
            self.notes.append(Note(self.name, message, names_lines=True))
        if self.column.kind == "category":
            return self._category(cells)
        if empty.all():
            return numpy.full(len(empty), numpy.nan)
        if self.column.kind in rules.WRITTEN:  # free text
            return self._text(cells, empty)
        if self.own.values.get(self.name):
            cells = self._in_jobs_words(cells)
        convert = {"date": self._dates, "yes/no": self._yes_or_no}.get(self.column.kind)
        return (convert or self._numbers)(cells, empty)

    def _note(self, text: str, *remedies: Remedy | str, page: str | None = None) -> None:
        self.notes.append(Note(self.name, Message(text, *remedies, page=page)))

    def _refuse(self, message: Message, code: str, *, is_guess: bool = False) -> None:
        """Add a problem. This does not raise: the conversion goes on."""
        self.problems.append(Problem(self.name, message, code, is_guess))

    def _setting_remedy(
        self, lead: str, section: str, value: str, *, page: str, field: str = ""
    ) -> Remedy:
        """Build the remedy that sets this column to `value` under [data.`section`]. Both the
        terminal's and the page's wording begin with `lead`. `field` is the page's input for it.
        """
        setting = f"write under [data.{section}]: {toml_value(self.name)} = {value}"
        return OwnSetting(lead + setting, page=lead + page, field=field)

    def _confirm_values(self, lead: str) -> Remedy:
        return self._setting_remedy(lead, "values", "{}", page="confirm your values as they are")

    def _declare_missing(self, lead: str, codes: str) -> Remedy:
        return self._setting_remedy(lead, "missing", codes, page=AS_MISSING, field="missing")

    def _ask_for_words(self, lead: str, values: Iterable[str]) -> Remedy:
        words = {
            **dict.fromkeys([*values][:MAX_HINTED], "…"),
            **self.own.values.get(self.name, {}),
        }
        pairs = ", ".join(f"{toml_value(a)} = {toml_value(b)}" for a, b in words.items())
        setting = f"{toml_value(self.name)} = {{{pairs}}}"
        return OwnSetting(
            f"{lead}write under [data.values], with yours for …: {setting}",
            page=f"{lead}match your values",
        )

    def _check_brackets(self) -> None:
        """Add a note if the heading equals the job's name only when their brackets are ignored. For
        example, 'pressure (left)' may not mean the same as 'pressure'.
        """
        if self.name in self.own.names or self.here == self.name:  # chosen by the owner, or equal
            return
        # A *remark* is the text in either heading's brackets. In a numeric column, a unit does not
        # count, because `_numbers` compares the units.
        remarks = {remark_in(self.name), remark_in(self.here)} - {"", self.column.unit}
        if self.column.kind != "number":
            remarks |= {
                brackets[1]
                for heading in (self.name, self.here)
                if (brackets := BRACKETS.search(heading))
            }
        # `rules.plain` ignores case, separators, and brackets at the end. An appended underscore
        # makes it keep the brackets' text, so the results are equal only if that text agrees too.
        plain_headings = {rules.plain(f"{heading}_") for heading in (self.name, self.here)}
        if remarks and len(plain_headings) == 2:
            confirm = self._setting_remedy(
                "if it means the same, ", "names", toml_value(self.here), page="choose that column"
            )
            self._note(f"your {self.here!r} is taken for it", confirm)

    def _in_jobs_words(self, cells: Cells) -> Cells:
        """Replace the owner's words by the job's values, and refuse a mapping that is ambiguous."""
        words = self.own.values[self.name]
        own_words = {rules.folded(word) for word in all_words(words)}
        parse = rules.yes_or_no if self.column.kind == "yes/no" else rules.number
        # The keys of `words` are the job's values. A key that does not fit the kind gives None.
        job_values = {parse(value) for value in words}
        if self.column.kind != "date" and None in job_values:
            wanted = "yes and no" if self.column.kind == "yes/no" else "the job's numbers"
            self._refuse(
                Message(
                    f"data.values needs {wanted} on the left, yours on the right",
                    Remedy("", page="match your values again"),
                    page="your matching names values that the study does not have",
                ),
                reasons.UNCLEAR,
            )
        # A column with many distinct numbers is a measurement. There the owner may map a code to a
        # number that also occurs in the table.
        if self.column.kind == "number" and len(cells.counts) >= suspicions.MEASURED:
            return in_jobs_words(cells, words)
        # Elsewhere, two numbers must not mean the same. With only {yes = "2"}, for example, the
        # unmapped 1 would mean yes too.
        for text in cells.counts:
            if (
                rules.number(text) is not None
                and rules.folded(text) not in own_words
                and parse(text) in job_values
            ):
                hint = Remedy(
                    f"add what your {text} means to data.values", page=f"say what your {text} means"
                )
                self._refuse(
                    Message("two of your numbers would mean the same", hint), reasons.UNCLEAR
                )
        return in_jobs_words(cells, words)

    def _text(self, cells: Cells, empty: Mask) -> Numbers:
        """Convert free text to a hash of each cell, or NaN for an empty cell."""
        if cells.numbers is not None:
            self._note(
                "has only numbers, and is free text in the job",
                page="has only numbers, and is free text in the study",
            )
        hashes = cells.converted(lambda text: zlib.crc32(text.encode(errors="replace")))
        return numpy.where(empty, numpy.nan, hashes)

    def further_values(self) -> OwnWords:
        """Return the column's entries in `data.values` whose value the job does not list."""
        folded = partial(rules.folded, exact=self.column.exact)
        listed = {folded(value) for value in self.column.values}
        words = self.own.values.get(self.name, {})
        return {value: word for value, word in words.items() if folded(value) not in listed}

    def _category(self, cells: Cells) -> Numbers:
        """Convert each cell to the index of its value. Unlisted values get a hash bucket, or −1."""
        column = self.column
        words = self.own.values.get(self.name, {})
        folded = partial(rules.folded, exact=column.exact)  # with `exact`, case and zeros count
        # A listed value and the owner's words for it get the same index.
        index_by_word = {folded(value): float(place) for place, value in enumerate(column.values)}
        unlisted_words = self.further_values()
        if unlisted_words:
            cells = in_jobs_words(cells, unlisted_words)
        index_by_word |= {
            folded(own_word): index_by_word[folded(value)]
            for value, own_word in word_pairs(words)
            if value not in unlisted_words
        }

        def place(text: str) -> float:
            if (index := index_by_word.get(word := folded(text))) is not None:
                return index
            if rules.is_missing(text):
                return math.nan
            return len(column.values) + bucket(word, column.buckets) if column.buckets else -1.0

        place_of = {text: place(text) for text in cells.as_texts.texts}
        counts = {
            text: rows for text, rows in cells.counts.items() if not math.isnan(place_of[text])
        }
        unlisted = {
            text: rows for text, rows in counts.items() if folded(text) not in index_by_word
        }
        if unlisted:
            seen_indices = {place_of[text] for text in counts}
            absent = [value for at, value in enumerate(column.values) if at not in seen_indices]
            self._report_unlisted_values(counts, unlisted, absent)
        return cells.converted(place_of.get)

    def _report_unlisted_values(
        self, counts: dict[str, int], unlisted: dict[str, int], absent: list[str]
    ) -> None:
        """Report the values that the job does not list, as a note or as a problem.

        `counts` has the number of rows of each value in the table, and `unlisted` has its entries
        that the job does not list. `absent` are the job's values that the table lacks.
        """
        column = self.column
        unlisted_rows = sum(unlisted.values())
        filled_rows = sum(counts.values())
        # The owner has answered with an empty entry, or with one that names all unlisted values.
        is_confirmed = self.name in self.own.values and not self.own.values[self.name]
        is_answered = is_confirmed or unlisted.keys() <= self.further_values().keys()
        # A column with many buckets expects unlisted values. Add a note only if the job lists many
        # values, and still hardly any row has one of them.
        if column.buckets >= rules.MANY_BUCKETS:
            are_mostly_unlisted = unlisted_rows > MOSTLY * filled_rows
            if are_mostly_unlisted and len(column.values) >= MAX_HINTED and not is_answered:
                self._note_few_listed([*unlisted])
            return
        # Guess the cause, to offer the right remedy: other numeric codes (1/2 for 0/1), or other
        # words for the values that the table lacks.
        subject = named([f"{text} ({counted(count, 'row')})" for text, count in unlisted.items()])
        subject += " is not" if len(unlisted) == 1 else " are not"
        seems_other_coding = self.name not in self.own.values and suspicions.is_other_coding(
            _sorted_numbers(counts), _sorted_numbers(column.values)
        )
        remedies = []
        if seems_other_coding:
            remedies.append(self._ask_for_words("if only the codes differ, ", column.values))
        elif absent:
            remedies.append(self._ask_for_words("if only the words differ, ", absent))
        # Without any value in common, the whole column may be coded in another way.
        are_all_unlisted = unlisted_rows == filled_rows and len(column.values) > 1
        # A few unlisted rows are normal if the column has buckets, and the table has all listed
        # values.
        if column.buckets and not absent and _are_few(unlisted_rows, filled_rows):
            return
        # An input column only gets a note, unless it seems to be coded in another way and the owner
        # has not answered. In a predicted column, an unlisted value is a problem.
        if not column.predict and (is_answered or not (are_all_unlisted or seems_other_coding)):
            if is_answered:
                remedies = []
            self._note(
                f"{subject} in the job, and kept apart from its values",
                *remedies,
                page=f"{subject} in the study, and kept apart from its values",
            )
            return
        if not remedies:
            remedies.append(CORRECT_OR_ADD)
        elif column.predict and not seems_other_coding:
            remedies.insert(0, ADD_CLASSES)
        if not column.predict:
            remedies.insert(0, self._confirm_values("to take them as other values, "))
        listed = named(column.values)
        message = Message(
            f"{subject} in the job ({listed})", *remedies, page=f"{subject} in the study ({listed})"
        )
        self._refuse(message, reasons.VALUES)

    def _note_few_listed(self, unlisted: list[str]) -> None:
        few = f"few of yours ({named(unlisted, 3)}) are among"
        examples = named(self.column.values, 3)
        self._note(
            f"{few} the job's values ({examples})",
            "check that they are written alike",
            page=f"{few} the study's values ({examples})",
        )

    def _yes_or_no(self, cells: Cells, empty: Mask) -> Numbers:
        """Convert a yes/no column: 1 for yes, −1 for no, and NaN for any other cell."""
        values = cells.converted(rules.yes_or_no)
        if (odd := numpy.isnan(values) & ~empty).any():
            own_numbers = _sorted_numbers(
                text for text in cells.counts if not rules.is_missing(text)
            )
            # The table may code its answers as 1 and 2. Refuse that even if few rows have a 2,
            # because all rows with a 1 would be read as yes.
            if own_numbers[:2] == [1, 2] and self.name not in self.own.values:
                message = Message(
                    "has 1 and 2, and the job reads 1 as yes and 0 as no",
                    self._ask_for_words("", YES_OR_NO),
                    page="has 1 and 2, and the study reads 1 as yes and 0 as no",
                )
                self._refuse(message, reasons.UNCLEAR)
                values[:] = numpy.nan
            else:
                remedy = self._ask_for_words("", YES_OR_NO)
                # The column has only numbers, so it may really be a count.
                if own_numbers:
                    remedy = OwnSetting(
                        'for counts, ask the job\'s author for kind = "number", or'
                        f" {remedy.terminal}",
                        page=f"for counts, ask the study's contact to make it a number, or"
                        f" {remedy.page}",
                    )
                self._report_odd_cells(cells, odd, empty, remedy)
        return values

    def _dates(self, cells: Cells, empty: Mask) -> Numbers:
        values = cells.converted(rules.days)
        # A compact date such as 20240321 does not count as a number.
        numbers = cells.converted(
            lambda text: None if rules.COMPACT_DATE.fullmatch(text) else rules.number(text)
        )
        odd = numpy.isnan(values) & ~empty
        known = suspicions.known_sample(values)
        median = float(numpy.median(known)) if len(known) else math.nan
        # If most cells are numbers, they count days or seconds from some origin. `rules.days` has
        # read them as a spreadsheet's days. Ask the owner if that gives dates far from the job's,
        # or fails for more than a few cells.
        are_mostly_numbers = (~numpy.isnan(numbers)).sum() > (~empty).sum() / 2
        if are_mostly_numbers and self.column.spread:
            number_sample = suspicions.known_sample(numbers)
            likely_convention = (
                suspicions.likely_count(number_sample, self.column) if len(number_sample) else ""
            )
            # Here, 2 spreads are already far. Birthdays vary so much that an origin which is 60
            # years off moves them by only a few spreads.
            is_far = likely_convention != SPREADSHEET and suspicions.are_far(
                median, self.column, 2.0
            )
            if is_far or not _are_few(odd.sum(), (~empty).sum()):
                self._ask_for_date_origin(
                    float(numbers[~numpy.isnan(numbers)][0]), likely_convention
                )
                return numpy.full(len(values), numpy.nan)
        if odd.any():
            self._report_odd_cells(cells, odd, empty, "write dates as 2024-03-21")
        # Ask about days that may stand for "no date", such as 1900-01-01.
        if codes := suspicions.date_codes(cells, explained=self.own.values.get(self.name, {})):
            question = suspicions.code_question(self.name, codes, are_numbers=False)
            self.notes.append(Note(self.name, question))
        if self.column.spread and suspicions.are_far(median, self.column):
            typical_date = date_text(round(self.column.typical))
            comparison = f"about {date_text(round(median))} here, {typical_date}"
            self._note(
                f"{comparison} in the job", "check the years", page=f"{comparison} in the study"
            )
        return values

    def _ask_for_date_origin(self, example: float, likely: str) -> None:
        """Refuse dates that are stored as numbers, and ask the owner from which day they count.
        `likely` is the convention that fits, such as 'days from 1970', or ''.
        """
        how = (
            f"they fit the job's dates as {likely}"
            if likely
            else f"known: {', '.join(DATE_NUMBERS)}"
        )
        finding = f"has numbers such as {number_text(example)} for dates"
        remedy = self._setting_remedy(
            "to say how they count, ",
            "date_numbers",
            toml_value(likely or "…"),
            page="save them as dates in your table",
        )
        self._refuse(Message(f"{finding} ({how})", remedy, page=finding), reasons.UNCLEAR)

    def _numbers(self, cells: Cells, empty: Mask) -> Numbers:
        """Convert a numeric column, and check its unit, coding and codes for missing values."""
        column = self.column
        factor = self.own.factors.get(self.name)
        # The heading may name a unit in brackets, as in "weight (kg)".
        heading_unit = brackets[1] if (brackets := BRACKETS.search(self.here)) else ""
        if cells.numbers is not None:
            values = numpy.where(empty, numpy.nan, cells.numbers) if empty.any() else cells.numbers
        else:
            if self.table.preparation >= SIGNED:  # the reader leaves (3) if it may be a label
                cells = cells.with_texts(with_minus)
            values = cells.converted(lambda text: _number(text, column.unit, heading_unit))
            values = self._with_spaced_numbers(cells, values, empty, heading_unit)
            if (odd := numpy.isnan(values) & ~empty).any():
                levels = [*map(number_text, column.levels)]
                hint = self._ask_for_words("", levels) if len(levels) > 1 else "correct these cells"
                self._report_odd_cells(cells, odd, empty, hint)
        # Numbers such as 999 may stand for a missing value, unless the owner has explained them.
        known = suspicions.known_sample(values)
        earlier_problem_count = len(self.problems)
        explained = {rules.number(value) for value in self.own.values.get(self.name, {})}
        codes = [code for code in suspicions.missing_codes(known, column) if code not in explained]
        code_question = self._question_about_codes(codes, values) if codes else NO_MESSAGE
        # The evidence for the unit is the owner's conversion factor, or else the unit in the
        # heading, or else the size of the numbers.
        if factor is not None:
            self._check_factor(known, factor)
        elif (
            heading_unit
            and column.unit
            and self.here != self.name
            and _units_differ(heading_unit, column.unit)
        ):
            units = f"in {heading_unit} here, in {column.unit}"
            self._ask_for_factor(
                Message(f"{units} in the job", page=f"{units} in the study"), is_guess=False
            )
        elif not self._has_other_coding(known) and (
            ratio_text := suspicions.other_unit(known, column)
        ):
            self._refuse_far_numbers(known, ratio_text, code_question)
        # After a problem with the unit or coding, do not ask about the codes: that problem must be
        # solved first, and may include the question.
        if code_question and len(self.problems) == earlier_problem_count:
            self.notes.append(Note(self.name, code_question, asks_about_codes=True))
        return values if factor is None else values * factor

    def _with_spaced_numbers(
        self, cells: Cells, values: Numbers, empty: Mask, unit: str
    ) -> Numbers:
        """Return `values`, with numbers such as 1 234 filled in if that changes no existing model.

        In versions of the preparation before SPACED, the reader leaves such cells as texts. If they
        are few, or the column has no scale, earlier releases trained with them as missing values,
        so they stay missing. Those releases refused a table with many, so these can be read now.
        """
        if not any(map(has_spaced_number, cells.texts)):
            return values
        odd = numpy.isnan(values) & ~empty
        if _are_few(odd.sum(), (~empty).sum()) or not self.column.spread:
            self._note(
                f"numbers with a space between thousands need data.preparation = {SPACED}",
                Remedy(
                    "remove the spaces, or ask the job's author to set that",
                    page="remove the spaces in your file",
                ),
                page="this study does not read a space between thousands",
            )
            return values
        joined = cells.with_texts(as_plain_number)
        return joined.converted(lambda text: _number(text, self.column.unit, unit))

    def _question_about_codes(self, codes: Iterable[float], values: Numbers) -> Message:
        counts = {number_text(code): int((values == code).sum()) for code in codes}
        return suspicions.code_question(self.name, counts, are_numbers=True)

    def _refuse_far_numbers(self, known: Numbers, ratio_text: str, code_question: Message) -> None:
        """Refuse numbers that are far from the job's, and name the likely cause.

        `ratio_text` gives the ratio to the job's numbers, such as ' (81 times)', or is blank.
        `code_question` asks about codes for missing values, or is empty.
        """
        median, typical = suspicions.middle(known, self.column)
        comparison = f"{number_text(float(f'{median:.3g}'))} here, {number_text(typical)}"
        text = f"{comparison} in the job{ratio_text.rstrip()}:"
        page = f"{comparison} in the study{ratio_text.rstrip()}:"
        # With a median of 0, the zeros may stand for missing values.
        if not code_question and median == 0:
            code_question = self._question_about_codes([0.0], known)
        # If the leader's table had only one number, the job's scale may be the cause.
        has_one_level = len(self.column.levels) == 1
        if has_one_level:
            text += " the job's author had no other number, and can write its typical and spread."
            page += " the founder had no other number."
        if code_question:
            cause = suffixed(code_question, ".")
        elif end := suspicions.fitting_end(known, self.column):
            cause = Message(
                f"the {end} rows seem to fit.",
                "If the unit changes within the table, convert the others in your file.",
            )
        elif has_one_level:
            self._ask_for_factor(Message(text, page=page), lead="Else ")
            return
        else:
            self._ask_for_factor(Message(f"{text} another unit?", page=f"{page} another unit?"))
            return
        self._ask_for_factor(cause.prefixed(f"{text} ", page=f"{page} "), lead="Else ")

    def _ask_for_factor(self, finding: Message, *, lead: str = "", is_guess: bool = True) -> None:
        factor = "what yours are multiplied by, 1 for none"
        remedy = OwnSetting(
            f"{lead}write under [data.factors] {factor}: {toml_value(self.name)} = …",
            page=f"{lead}enter {factor}",
        )
        self._refuse(finding.with_remedies(remedy), reasons.UNIT, is_guess=is_guess)

    def _has_other_coding(self, known: Numbers) -> bool:
        """Return whether the numbers seem to be other codes than the job's, such as 1/2 for 0/1. If
        so, add a problem. On weaker evidence, add a note and return False.
        """
        if self.name in self.own.values or not len(known):
            return False
        if not suspicions.are_answers([known.min(), known.max()]):  # codes are small integers
            return False
        own_numbers = numpy.unique(known).tolist()
        job_levels = sorted(self.column.levels)
        # Leave out codes for a missing value, such as 9, unless the job lists them.
        codes = suspicions.missing_codes(known)
        own_numbers = [
            number for number in own_numbers if number not in codes or number in job_levels
        ]
        own_text = f"has {named([*map(number_text, own_numbers)], 10)} here"
        levels = [*map(number_text, job_levels)]
        if job_levels:
            text = f"{own_text}, {named(levels, 10)} in the job"
            page = f"{own_text}, {named(levels, 10)} in the study"
        else:
            usual = rules.usual_numbers(as_rule(self.column))
            text = f"{own_text}, unlike the job's {usual}"
            page = f"{own_text}, unlike the study's {usual}"
        match_codes = self._ask_for_words(
            "if only the codes differ, ", levels or ["the job's code"]
        )
        if suspicions.is_other_coding(own_numbers, job_levels):
            confirm = self._confirm_values("if they mean what they say, ")
            message = Message(text, confirm, match_codes, page=page)
            self._refuse(message, reasons.UNCLEAR, is_guess=True)
            return True
        if len(known) >= suspicions.MIN_COMPARED_ROWS and suspicions.may_be_other_coding(
            own_numbers, self.column
        ):
            self._note(text, match_codes, page=page)
        return False

    def _check_factor(self, known: Numbers, factor: float) -> None:
        """Report a factor that does not lead to the job's unit. A factor of 1 is the owner's
        confirmation that the numbers are right.
        """
        if factor == 1 or not (ratio_text := suspicions.other_unit(known * factor, self.column)):
            return
        far = f"multiplied by {factor:g}, the numbers are far from those"
        text = f"{far} of the job{ratio_text.rstrip()}"
        page = f"{far} of the study{ratio_text.rstrip()}"
        # If dividing by the factor would fit, the owner has probably given its inverse, and that is
        # refused. If neither fits, add only a note.
        if suspicions.other_unit(known / factor, self.column):
            self._note(text, Remedy("check data.factors", page="check the factor"), page=page)
        else:
            inverse = f"{1 / factor:.6g}"
            divide = self._setting_remedy(
                "to divide them, ", "factors", inverse, page=f"enter the factor {inverse}"
            )
            self._refuse(Message(text, divide, page=page), reasons.UNIT, is_guess=True)

    def _report_odd_cells(
        self, cells: Cells, odd: Mask, empty: Mask, otherwise: Remedy | str
    ) -> None:
        """Report the `odd` cells. `otherwise` is the remedy if they do not mean "unknown"."""
        texts = list(dict.fromkeys(cells.only(numpy.flatnonzero(odd)[:1000])))
        kind = {"yes/no": "neither yes nor no"}.get(self.column.kind, f"no {self.column.kind}")
        count = int(odd.sum())
        finding = f"{count} cell{'s are' if count > 1 else ' is'} {kind}: {named(texts)}"
        finding += f" ({self.table.places(odd)})"
        # Without a spread, the model does not see the column, so even many odd cells do no harm.
        if _are_few(count, int((~empty).sum())) or not self.column.spread:
            message = Message(finding, "missing values for the model")
            self.notes.append(Note(self.name, message, names_lines=True))
            return
        codes = toml_value(texts if len(texts) <= 3 else ["…"])
        if isinstance(otherwise, str):
            otherwise = Remedy(otherwise, page=otherwise)
        message = Message(
            finding,
            self._declare_missing("if that means unknown, ", codes),
            Remedy(f"else {otherwise.terminal}", page=f"else {otherwise.page}"),
        )
        self.problems.append(Problem(self.name, message, reasons.KIND, names_lines=True))


def _are_few(rows: int, filled_rows: int) -> bool:
    return rows <= (1 - MOSTLY) * filled_rows


def _number(text: str, *units: str) -> float | None:
    """Parse a number that may be followed by one of these units. Return None if that fails."""
    return next(
        (parsed for unit in units if (parsed := rules.number(text, unit)) is not None), None
    )


def _units_differ(unit: str, other: str) -> bool:
    return rules.folded(unit) != rules.folded(other)


def _sorted_numbers(texts: Iterable[str]) -> list[float]:
    """The different numbers in these texts, sorted. Empty if a text is not a number."""
    numbers = {rules.number(text) for text in texts}
    return [] if None in numbers else sorted(number for number in numbers if number is not None)
