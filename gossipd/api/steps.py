"""The result types of `steps.*`, the methods behind the page.

The page leads the owner through the steps of a study, such as choosing data and approving. These
types say which step the owner has reached, and what they have entered. A study's *terms* are the
conditions that an owner reads before approving it.
"""

from typing import Annotated, NotRequired, TypedDict

from gossipd.api.approval import ApprovalParams
from gossipd.api.jobs import DataCopies
from gossipd.api.node import StatusHeadline
from gossipd.api.previews import CellDoubt, CellRecoding, DataMatch, FilePreview, StudyDraft


class OutlineColumn(TypedDict):
    """A column that a study needs."""

    name: Annotated[str, "its name"]
    description: Annotated[str, "what it holds, or ''"]
    unit: Annotated[str, "its unit, or ''"]


class StudyOutline(TypedDict):
    """Who asks what, and why."""

    title: Annotated[str, "the study's title, or else the job's name"]
    purpose: Annotated[str, "what it is for, or ''"]
    contact: Annotated[str, "whom to ask, or ''"]
    asker: Annotated[str, "the first site of its roster, or ''"]
    sites: Annotated[list[str], "its roster"]
    outcome: Annotated[list[str], "the columns that are predicted"]
    needs: Annotated[str, "the kind of data: table, pictures or other"]
    columns: Annotated[list[OutlineColumn], "its first 200 columns"]
    classes: Annotated[list[str], "of its pictures"]
    is_closed: NotRequired[Annotated[bool, "whether only the roster's sites take part"]]
    has_model: NotRequired[Annotated[bool, "whether it trains a model"]]
    has_totals: NotRequired[Annotated[bool, "whether it computes totals over its sites"]]
    has_run_table: NotRequired[Annotated[bool, "whether its runs are scripts', with a `row` each"]]


class PageSite(TypedDict):
    """A site, another member, or an invited site."""

    name: Annotated[str, "its name"]
    state: Annotated[str, "ready, or why not (gossipd manual studies)"]
    detail: Annotated[str, "more about its state, or ''"]
    is_own: Annotated[bool, "whether it is this site"]
    expected: Annotated[bool, "whether the first round waits for it"]
    on_roster: Annotated[bool, "whether study.sites names it"]
    is_site: Annotated[bool, "false for a member that stands for no site"]


class PageWithdrawal(DataCopies):
    """The owner has declined the study, or withdrawn from it."""

    kind: Annotated[str, "declined or withdrawn"]
    is_sent: Annotated[bool, "whether a neighbour has been told already"]
    needs_data: Annotated[bool, "whether data must be chosen to take part again"]


class AnswerWording(TypedDict):
    """What the page says beside a study's answer."""

    sentences: Annotated[list[str], "the answer; none without one over all sites"]
    warnings: Annotated[list[str], "why it may mislead"]
    meanings: Annotated[list[str], "what its figures mean"]
    needed: Annotated[str, "whether other sites still need this computer, in words"]


class PageAnswer(AnswerWording):
    """A study's answer on the page."""

    alert: Annotated[str, "a warning that stands above it, or ''"]


class OwnerActions(TypedDict):
    """What the owner may do now."""

    choose_data: Annotated[bool, "call steps.choose"]
    invite: Annotated[bool, "call steps.invite"]
    begin_without: Annotated[list[str], "call steps.begin without these sites"]
    repeat: Annotated[bool, "call steps.repeat"]
    decline: Annotated[bool, "call steps.decline"]
    withdraw: Annotated[bool, "call job.withdraw"]
    cancel: Annotated[bool, "call steps.cancel"]
    amend: Annotated[bool, "call steps.amend"]
    rematch: Annotated[bool, "call steps.rematch"]
    rejoin: Annotated[bool, "call steps.rejoin"]


class StepStatus(StatusHeadline):
    """Where the owner stands on the page."""

    step: Annotated[
        str,
        "start, data, match, outcome, columns, study, approve, wait, train, answer or withdrawn",
    ]
    role: Annotated[str, "founder, partner (an invited site), or '' at the start"]
    busy: Annotated[str, "what a slow step is doing, or ''"]
    revision: Annotated[int, "a number that changes with steps.state"]
    fingerprint: Annotated[str, "of the run and its sites, for `shown` of steps.begin and repeat"]
    study: Annotated[StudyOutline | None, "null without a job or an invitation"]
    site: Annotated[str, "this site's name, or ''"]
    sites: Annotated[list[PageSite], "none without a roster"]
    withdrawal: Annotated[PageWithdrawal | None, "null unless the owner has said no"]
    is_abandoned: Annotated[bool, "whether the study waits for its founder, who has said no"]
    waits_for: Annotated[list[str], "the sites for which the study waits"]
    round: Annotated[int, "the rounds that this peer has completed"]
    rounds: Annotated[int, "the rounds of the whole run; 0 without a model"]
    data: Annotated[str, "the name of the file or folder in use, or ''"]
    answer: Annotated[PageAnswer | None, "null before the step answer"]
    is_amending: Annotated[bool, "whether the founder's steps are those of an amendment"]
    unmatched: Annotated[list[str], "amended columns, which the owner should see in steps.rematch"]
    lost: Annotated[list[str], "the sites that the run needs, and that are away or have said no"]
    dropped: Annotated[list[str], "the sites that this owner has taken out of the study"]
    may: Annotated[OwnerActions, "what the owner may do"]


class PageForm(TypedDict, total=False):
    """The page's inputs, also half-filled ones. Columns are named by their headings."""

    ticket: Annotated[str, "the pasted invitation"]
    address: Annotated[str, "at which other sites reach this one"]
    outcome: Annotated[str, "the column to predict"]
    kind: Annotated[str, "its kind: category, number, or '' for the proposed one"]
    classes: Annotated[list[str], "the outcome's classes at all sites"]
    time: Annotated[str, "the column with the time to an event"]
    events: Annotated[list[str], "the outcome's values that count as an event"]
    since: Annotated[str, "the column with the date from which that time counts"]
    censored_at: Annotated[str, "the column with the end of follow-up without an event"]
    kinds: Annotated[dict[str, str], "the kinds that the founder has chosen, by column"]
    descriptions: Annotated[dict[str, str], "for the other sites, by column"]
    units: Annotated[dict[str, str], "by column"]
    labels: Annotated[dict[str, dict[str, str]], "what values mean, by column and value"]
    values: Annotated[dict[str, list[str]], "a category's values in their order, by column"]
    pretrained: Annotated[bool, "whether a pretrained model reads pictures and texts"]
    title: Annotated[str, "the study's title"]
    purpose: Annotated[str, "what it is for"]
    contact: Annotated[str, "whom to ask"]
    sites: Annotated[list[str], "its roster, this site first"]
    secure_aggregation: Annotated[bool, "whether sites get only sums of updates"]
    epsilon: Annotated[float, "the limit ε of differential privacy; 0 for none"]
    statistics: Annotated[bool, "whether it has Table 1, a regression and curves"]
    compare: Annotated[str, "the column whose values are compared"]
    reference: Annotated[str, "the value with which the others are compared"]
    arms: Annotated[list[str], "the values that are compared"]
    adjust: Annotated[list[str], "the columns for which the regression adjusts"]
    regression: Annotated[str, "linear, poisson, or '' for the proposed one"]
    exposure: Annotated[str, "the column with a count's time at risk"]
    entry: Annotated[str, "the column with the times of entry"]
    least_records: Annotated[int, "the threshold for small numbers to ask for; 0 for none"]
    expected_records: Annotated[int, "of all sites, for steps.estimate; 0 if each is like this one"]


class FileReading(TypedDict, total=False):
    """How a file is written, where it does not tell."""

    sheet: Annotated[str, "the sheet of a workbook, or the table in a folder"]
    decimal: Annotated[str, "the decimal sign: '.', ',' or ''"]
    dates: Annotated[str, "'day first', 'month first' or ''"]
    missing: Annotated[dict[str, list[str | float]], "what stands for a missing value, by heading"]


class ReadingCorrection(FileReading, total=False):
    """What the owner says of a whole file."""

    brightness: Annotated[bool, "confirms pictures that are unlike the study's"]


class ColumnCorrection(TypedDict, total=False):
    """What the owner says of one of the study's columns. Null leaves it to the proposal."""

    heading: Annotated[str | None, "the owner's column"]
    values: Annotated[dict[str, str] | None, "the owner's word for each of the study's values"]
    factor: Annotated[float | None, "by which the owner's numbers are multiplied"]
    unmeasured: Annotated[bool, "whether this site lacks the column"]


class PageInvitation(TypedDict):
    """An invitation for one site."""

    site: Annotated[str, "the site's name"]
    ticket: Annotated[str, "its ticket, which is a secret"]
    expires_at: Annotated[float, "Unix time in seconds"]
    text: Annotated[str, "a mail with the ticket"]
    warning: Annotated[str, "such as who cannot use it, or ''"]


class OfferedThreshold(TypedDict):
    """A threshold for small numbers that a founder can choose."""

    least_records: Annotated[int, "what the study asks for, as in `form`; 0 for nothing"]
    threshold: Annotated[int, "the fewest patients behind a figure, if the others have the default"]
    label: Annotated[str, "the choice in words"]
    reveals: Annotated[str, "what it can reveal, and who must agree"]


class WithheldAtThreshold(OfferedThreshold):
    """What a study's statistics would lack with one threshold."""

    withheld_cells: Annotated[int, "the cells of Table 1 that would be stars"]
    cells: Annotated[int, "all its cells with a count or a summary; 0 without a Table 1"]
    columns: Annotated[list[str], "the columns in which it withholds or merges figures"]
    regression: Annotated[str, "complete, coarser, missing, or '' if the study has none"]
    curves: Annotated[str, "complete, coarser, missing, or '' if the study has none"]
    sentences: Annotated[list[str], "all this in words"]


class WithholdingEstimate(TypedDict):
    """An estimate, from the founder's table alone, of what the statistics will withhold."""

    basis: Annotated[str, "what it assumes; or why there is no estimate"]
    thresholds: Annotated[list[WithheldAtThreshold], "the default first; none without an estimate"]


class StepState(TypedDict):
    """What the owner has entered on the page, and what came of it."""

    revision: Annotated[int, "a number that rises with each change"]
    fingerprint: Annotated[str, "of the chosen data and their matching, for `shown` of steps.use"]
    form: Annotated[PageForm, "the inputs"]
    reading: Annotated[FileReading, "how the chosen file is read"]
    file: Annotated[FilePreview | None, "the chosen data, until they are in use"]
    match: Annotated[DataMatch | None, "how they fit the study"]
    draft: Annotated[StudyDraft | None, "the columns of a new study"]
    doubts: Annotated[list[CellDoubt], "what steps.match must answer before the data are used"]
    recodings: NotRequired[Annotated[list[CellRecoding], "the answers that steps.match can undo"]]
    kinds: Annotated[list[str], "the kinds that a column can have"]
    options: Annotated[dict[str, str], "what some inputs mean, by their keys in `form`"]
    address: Annotated[str, "the address for which invitations were made, or ''"]
    port: Annotated[int, "the TCP port at which other sites reach this one"]
    invitations: Annotated[list[PageInvitation], "those that can still be used"]
    thresholds: NotRequired[Annotated[list[OfferedThreshold], "the choices for `least_records`"]]


class TermsLine(TypedDict):
    """One detail of a study's terms."""

    label: Annotated[str, "what it is about"]
    text: Annotated[str, "the detail"]


class TermsPart(TypedDict):
    """The details about one subject."""

    title: Annotated[str, "the subject"]
    lines: Annotated[list[TermsLine], "its details"]


class ThresholdChoice(TypedDict):
    """The choice to approve a lower threshold for small numbers."""

    label: Annotated[str, "the choice in words"]
    asked: Annotated[int, "the threshold in records, for `least_records` of job.approve"]


class CodeLine(TypedDict):
    """A line of the code that a job brings or offers."""

    sign: Annotated[str, "'+' if it is new since the last approval, '-' if it is removed, else ' '"]
    text: Annotated[str, "the line"]


class CodeFile(TypedDict):
    """A file of that code, with all its lines and those that were removed."""

    heading: Annotated[str, "its name, and what has become of it"]
    lines: Annotated[list[CodeLine], "in their order"]


class CodeListing(TypedDict):
    """The code that a job brings or offers."""

    files: Annotated[list[CodeFile], "the one that runs comes first"]
    notes: Annotated[list[str], "its risk, and what it can do; the items of a list are indented"]


class StudyTerms(TypedDict):
    """What an owner reads before approving a study."""

    question: Annotated[str, "what the owner is asked"]
    changes: Annotated[list[str], "what differs from the last approved version"]
    summary: Annotated[list[str], "the terms in a few sentences"]
    sends: Annotated[list[str], "all that can leave this machine"]
    warnings: Annotated[list[str], "what the owner must not miss"]
    threshold: Annotated[ThresholdChoice | None, "null unless a lower one is asked for"]
    parts: Annotated[list[TermsPart], "all details"]
    code: Annotated[str | None, "the code that the job brings, with what it can do"]
    listing: Annotated[CodeListing | None, "the same line by line, with its changes"]


class ReviewedTerms(StudyTerms):
    """The terms of a study that is not submitted yet."""

    notes: Annotated[list[str], "what was noticed when it was drafted"]
    fingerprint: Annotated[str, "for `shown` of steps.submit"]
    withholding: NotRequired[Annotated[WithholdingEstimate, "as steps.estimate, with statistics"]]
    data_digest: NotRequired[Annotated[str, "if the first warning is of a change of the data"]]


class TermsToApprove(StudyTerms):
    """The terms of the current study."""

    later: Annotated[str, "the choice to approve later versions too, in words; or ''"]
    params: Annotated[ApprovalParams, "for job.approve, once the owner has read all this"]
