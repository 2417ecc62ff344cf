"""Draft the section [statistics] of a study, with the questions that it leaves open.

A regression's *terms* are its input columns, and it uses only the rows that have all of them.

Rules kept here:
- where a guess could give a wrong estimate, there is no draft: `Unclear` asks the founder;
- where a cautious choice exists, it is taken, and the founder gets an open question;
- numbers of rows are for the founder alone, and do not get into the job.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cached_property

import numpy

from gossipd.inputs.columns import MANY_BUCKETS
from gossipd.messages import Message, Remedy
from gossipd.quantities import counted
from gossipd.system import shell
from gossipd_study.choices import NO_COLUMN
from gossipd_study.drafts import analysis_plan, time_at_risk
from gossipd_study.drafts.column_draft import Draft, job_columns
from gossipd_study.drafts.headings import with_exact_headings
from gossipd_study.drafts.meanings import words_of
from gossipd_study.drafts.options import DraftOptions
from learner.data.messages import terminal_only
from learner.data.tables.events import happened
from learner.data.tables.files.cells import Mask
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.losses import column_flag
from learner.data.tables.matching import fit
from learner.job.analysis import MAX_TERMS, Analysis
from learner.job.sections.statistics import Statistics
from learner.schema import toml_value

REGRESSION_COMMENTS = {
    "logistic": "odds ratios",
    "linear": "differences of means; for counts: poisson",
    "poisson": "rate ratios of a count; or linear",
    "cox": "hazard ratios, stratified by site",
}
MAX_TERMS_LENGTH = 4000  # characters; the job must fit into one message
MIN_KEPT_SHARE = 0.9  # of the rows; a rule of thumb for when complete cases begin to mislead
MIN_EVENTS_PER_COEFFICIENT = 10  # the usual rule of thumb
ARM = re.compile(r"\b(arm|treat|treatment|trt\w*|rx|intervention|allocation|regimen)\b|^group$")
FEWER_TERMS = Remedy(
    "name fewer with --adjust", page="choose fewer under “Adjust for”", field="adjust"
)
CHOOSE_TERMS = Remedy(
    "Name each column that the regression needs with --adjust COLUMN, or give --adjust none",
    page="Choose the columns under “Adjust for”",
    field="adjust",
)


class StatisticsDraft:
    """Writes the section, and collects `notes` and open `questions` for the founder meanwhile."""

    def __init__(self, table: Table, drafts: Mapping[str, Draft], options: DraftOptions) -> None:
        self.notes: list[Message] = []
        self.questions: list[Message] = []
        self._table = table
        self._drafts = drafts
        self._options = options
        self._plan = analysis_plan.with_job_names(options.plan, drafts)
        self._columns = job_columns(drafts)
        self._analysis = Analysis(Statistics(), self._columns)
        self._values = fit(table.copy(), self._columns, options.own, is_split=False).values

    def section(self) -> str:
        """Write Table 1, and the regression and curves that suit the outcome. Raises Unclear."""
        analysis = self._analysis
        if question := self.entry_question():
            raise Unclear(question)
        lines = [
            "[statistics]  # from totals over all rows of all sites (gossipd manual statistics)"
        ]
        if not self._options.trains:
            lines.append("only = true  # no model is trained")
        if len(analysis.predicted) > 1 and not analysis.time:
            outcome = toml_value(analysis.outcome)
            lines.append(f"outcome = {outcome}  # one of the predicted columns")
        if self._plan.compare:
            lines.append(f"compare = {toml_value(self._plan.compare)}  # results are by its values")
        if self._plan.least_records:
            lines.append(f"least_records = {self._plan.least_records}  # if each owner approves it")
        lines.append("table_one = true")
        lines += self._regression_lines()
        if analysis.time and self._plan.allows_model:
            lines += [
                "curves = true  # Kaplan-Meier",
                f"time_step = {analysis.time_step:g}  # the sites learn the events' times so"
                " exactly",
            ]
        return "\n".join(lines) + "\n\n"

    def entry_question(self) -> Message:
        """Ask whether rows enter late, if it seems so and the founder has not said."""
        time = self._analysis.time
        if not time or self._plan.entry:
            return Message()
        return time_at_risk.entry_question(self._table, self._drafts, time, self._values[time])

    def _regression_lines(self) -> list[str]:
        """Write the regression; with no terms or too many, only comments to fill in."""
        if not self._analysis.regressions:
            finding = "no regression, because the outcome has more than two classes"
            remedy = Remedy(
                "if it is a score or a count, add --kind number",
                page="if it is a score or a count, go back and read the outcome as a number",
            )
            self.questions.append(Message(finding, remedy))
            references = self._references(list(self._plan.references))
            return [f"# {finding}", f"references = {toml_value(references)}"]
        kind = self._regression_kind()
        if kind == "logistic" and not self._options.events:
            outcome = self._analysis.outcome
            if question := analysis_plan.event_question(outcome, self._columns[outcome]):
                self.questions.append(question)
        terms = self._terms()
        if not terms or not self._fit_into_job(terms):
            question = self._why_no_regression(terms)
            if self._plan.columns:
                raise Unclear(question)
            self.questions.append(question)
            return [f'# regression = "{kind}"', f"# terms = []  # choose 1 to {MAX_TERMS} columns"]
        self._check_rare_values(terms)
        kept = int(self._rows_with(terms).sum())
        self.notes.append(
            Message(f"the regression keeps {kept:,} of your {len(self._table):,} rows")
        )

        lines = [
            f'regression = "{kind}"  # {REGRESSION_COMMENTS[kind]}',
            "# Keep the columns that your question needs: a row that lacks one of them is left"
            " out.",
            f"terms = {toml_value(terms)}",
        ]
        lines += [f"{key} = {toml_value(name)}" for key, name in self._plan.at_risk.items()]
        if references := self._references(terms):
            lines.append(
                f"references = {toml_value(references)}  # other values are compared to these"
            )
        if kind == "poisson":
            lines.append("robust_errors = true  # real counts vary more than Poisson's do")
        if kind != "cox":  # Cox has no intercept, and is stratified by site
            lines.append("site_effects = true  # an intercept for each site, which the others see")
        return lines

    def _regression_kind(self) -> str:
        """Choose the regression. Whole numbers alone do not make a count. Raises Unclear."""
        name = self._analysis.outcome
        values = self._values[name]
        chosen = "poisson" if "exposure" in self._plan.at_risk else self._plan.regression
        is_number = self._columns[name].kind == "number"
        if chosen == "poisson" and not (is_number and time_at_risk.are_counts(values)):
            raise Unclear(
                Message(f"rates need a count, and {name} is none", "choose another outcome")
            )
        if not is_number:
            return self._analysis.regressions[0]
        if chosen == "linear" or not (chosen or time_at_risk.may_be_count(name, values)):
            return "linear"

        is_called_count = bool(chosen) or time_at_risk.is_named_count(name)
        if not self._plan.exposure:
            question = time_at_risk.exposure_question(
                self._table, self._drafts, is_called_count=is_called_count
            )
            if question:
                raise Unclear(question)
        has_rare_events = bool((values <= 1).any())  # unlike a count of platelets
        if chosen or (is_called_count and has_rare_events):
            return "poisson"
        if is_called_count or has_rare_events:
            remedy = Remedy(
                "For rate ratios, add --regression poisson",
                page="For rate ratios, say that the outcome is a count",
            )
            finding = f"does {name} count events? Its regression is linear, as for a score."
            self.questions.append(Message(finding, remedy))
        return "linear"

    def _terms(self) -> list[str]:
        """Return the founder's terms, or else the inputs with which most rows stay."""
        asked = dict.fromkeys([self._plan.compare, *self._plan.adjust, *self._plan.references])
        no_terms = {"", NO_COLUMN, *self._plan.at_risk.values()}
        required = [name for name in asked if name not in no_terms]
        if self._plan.adjust:
            return required

        kept = self._rows_with(required)
        min_rows = MIN_KEPT_SHARE * kept.sum()
        others = [name for name in self._analysis.inputs if name not in {*no_terms, *required}]
        added: list[str] = []
        omitted: dict[str, list[str]] = {}  # by the reason
        for name in sorted(others, key=lambda name: -self._rows_with([name]).sum()):
            remaining = kept & self._rows_with([name])
            reason = self._why_no_term(name)
            if not reason and remaining.sum() < min_rows and (required or added):
                reason = "too many rows lack a value"
            if reason:
                omitted.setdefault(reason, []).append(name)
            else:
                added.append(name)
                kept = remaining

        terms = [*required, *sorted(added)]
        if self._plan.compare and added:
            if not self._fit_into_job(terms) or not self._have_enough_events(terms):
                finding = (
                    f"for what is the effect of {self._plan.compare} to be adjusted? The other"
                    " columns are too many for these records, so none of them is a term."
                )
                self.questions.append(Message(finding, CHOOSE_TERMS))
                return required
            finding = (
                f"the effect of {self._plan.compare} is adjusted for {named(sorted(added))}. Was"
                " each known beforehand? What came later can hide the effect."
            )
            self.questions.append(Message(finding, CHOOSE_TERMS))
        if omitted:
            listed = "; ".join(f"{named(names)} ({reason})" for reason, names in omitted.items())
            finding = f"can the regression do without {listed}?"
            self.questions.append(Message(finding, CHOOSE_TERMS))
        return terms

    def _why_no_term(self, name: str) -> str:
        column = self._columns[name]
        if not column.spread:  # the draft writes 0 if too few rows have a value
            return "nearly empty"
        if column.buckets >= MANY_BUCKETS:
            return "too many values"
        if len(column.values) == 1 and len(self._own_values(name)) == 1:  # such as a site's name
            return "only one value here"
        return ""

    def _own_values(self, name: str) -> list[str]:
        return analysis_plan.values_in(self._table.columns[self._drafts[name].heading])

    @cached_property
    def _usable_rows(self) -> Mask:
        """The rows that have an outcome, and a time at risk."""
        is_usable: Mask = ~numpy.isnan(self._values[self._analysis.outcome])
        ends = self._values.get(self._analysis.time)
        if ends is not None:
            is_usable &= ~numpy.isnan(ends)
            if "entry" in self._plan.at_risk:
                is_usable &= self._values[self._plan.entry] < ends
        if "exposure" in self._plan.at_risk:
            is_usable &= self._values[self._plan.exposure] > 0
        return is_usable

    def _rows_with(self, terms: list[str]) -> Mask:
        is_complete = self._usable_rows.copy()
        for name in terms:
            is_complete &= ~numpy.isnan(self._values[name])
        return is_complete

    def _coefficients(self, terms: list[str]) -> int:
        """Count them: a category has one for each value but its reference."""
        return sum(max(1, len(self._columns[name].values) - 1) for name in terms)

    def _why_no_regression(self, terms: list[str]) -> Message:
        """Ask for terms, or say why those that the founder has named do not fit into a job."""
        if not terms or not self._plan.adjust:
            return Message(f"a regression needs 1 to {MAX_TERMS} terms: which?", CHOOSE_TERMS)
        count = self._coefficients(terms)
        if count <= MAX_TERMS:
            problem = f"their names have over {MAX_TERMS_LENGTH:,} characters together"
        elif count > len(terms):
            problem = (
                f"they give {count:,} terms (a category has one for each value but one), and the"
                f" limit is {MAX_TERMS}"
            )
        else:
            problem = f"the limit is {MAX_TERMS}"
        columns = counted(len(terms), "column")
        return Message(f"you have named {columns} for the regression, but {problem}", FEWER_TERMS)

    def _fit_into_job(self, terms: list[str]) -> bool:
        is_short = len(toml_value(terms)) <= MAX_TERMS_LENGTH
        return is_short and self._coefficients(terms) <= MAX_TERMS

    def _have_enough_events(self, terms: list[str]) -> bool:
        """Judge that for all sites. Without --rows, each is taken to be like the founder's."""
        column = self._columns[self._analysis.outcome]
        values = self._values[self._analysis.outcome][self._rows_with(terms)]
        events = len(values)
        if column.events:
            events = int(happened(column, values).sum())
        elif column.classes:
            events = int(min((values > 0).sum(), (values <= 0).sum()))
        factor = self._options.rows / len(self._table) or self._options.all_owners
        return events * factor >= MIN_EVENTS_PER_COEFFICIENT * self._coefficients(terms)

    def _check_rare_values(self, terms: list[str]) -> None:
        """Raise Unclear if a term seems to have arms, and rare ones would share an estimate."""
        if self._plan.compare:
            return
        confirmed = with_exact_headings(self._table, self._options.choices).kinds
        for name in terms:
            heading = self._drafts[name].heading
            column = self._columns[name]
            if heading in confirmed or name in self._plan.adjust or not ARM.search(words_of(name)):
                continue
            if analysis_plan.has_unlisted_values(column) and len(self._own_values(name)) > len(
                column.values
            ):
                remedy = Remedy(
                    f"If so, add --compare {shell.quote(heading)}, which lists them all",
                    page="If so, compare its groups; if not, choose columns under “Adjust for”",
                    field="compare",
                )
                finding = f"does {name} have the arms of a trial? Its rare values may be merged."
                otherwise = terminal_only(f"if not, {column_flag(heading, 'category')}")
                raise Unclear(Message(finding, remedy, otherwise))

    def _references(self, terms: list[str]) -> dict[str, str]:
        """Choose the value to which each category's others are compared. Raises Unclear."""
        references = {}
        for name in terms:
            column = self._columns[name]
            if name in self._plan.references:
                typed = self._plan.references[name]
                references[name] = analysis_plan.listed_value(
                    name, column, typed, field="reference"
                )
            elif name == self._plan.compare and (control := analysis_plan.control_arm(column)):
                references[name] = control
            elif column.values:
                references[name] = self._most_frequent_value(name)
                if name == self._plan.compare:
                    finding = f"is {references[name]} the control group of {name}?"
                    advice = f"If not, add --reference {shell.quote(f'{name}=VALUE')}"
                    self.questions.append(Message(finding, terminal_only(advice)))
        return references

    def _most_frequent_value(self, name: str) -> str:
        """Choose by the job's rounded shares. The order of the listed values decides no tie."""
        column = self._columns[name]
        own_values = set(self._own_values(name))
        return max(
            sorted(column.values),
            key=lambda value: (column.shares.get(value, 0), value in own_values),
        )
