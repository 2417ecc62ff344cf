"""Draft a job from an owner's data, short enough to be read and corrected."""

from __future__ import annotations

import re
import tomllib
import unicodedata
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from gossipd.bases.pin import PICTURES, Base
from gossipd.bases.storage import Say
from gossipd.inputs.networks import count_weights
from gossipd.inputs.preparation import NEWEST
from gossipd.tasks import Task
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.data.account import Account
from learner.drafts import bases, study
from learner.drafts.exchange import exchange_for, masked_exchange, weights_for_table
from learner.drafts.length import length_lines
from learner.drafts.private import PrivateDraft
from learner.drafts.wide import Adjustment, adjustment
from learner.errors import LearnerError
from learner.job.choices import Choices
from learner.job.columns import OwnTable, tasks_for
from learner.job.settings import Data, Optimizer
from learner.schema import toml_value

if TYPE_CHECKING:
    from learner.drafts.drafting import Draft

COLUMNS = """\
# What the columns mean, for all owners. Each owner's columns and values are found by their names.
# The model sees (number - typical) / spread. Correct what is wrong; all members read this file.
"""
START = "# Start the network: gossipd start --config gossipd.toml --job job.toml\n"
WEIGHTING = """\
[algorithm]
weighting = "samples"  # each record counts the same; for a private job: gossipd init --epsilon

"""
TRAINING = """\
[training]
{why}min_peers = {owners}  # training waits until so many owners are there
"""
INTERCEPTS = "site_intercepts = {sites}  # each has its own base rate, which the others see\n"
SECURE = (
    "secure_aggregation = true  # owners get only the sum of the updates (gossipd manual privacy)\n"
)
ALL_OWNERS = """\
# The smallest group. Name all owners if a round covers all rows of one: else the sums with and
# without that owner would reveal its update.
"""
# A base's features and pixels tell more than a table's columns, and spread it over many inputs.
LESS = 0.25  # of a table's penalty
OPTIMIZER = """\
[optimizer]
lr = {rate:g}
schedule = "cosine"  # the rate falls to 0 in the last round
penalty = {penalty:.3g}  # L2, divided by all owners' rows; raise it if the model overfits
"""
PREPARATION = f"preparation = {NEWEST}  # the version of the rules by which files become inputs\n"
FEWEST_PIXELS, MOST_PIXELS = 16, 32  # of a side, in a first model
GREY = ("1", "L", "LA", "I", "F", "I;16", "I;16B", "I;16L")  # Pillow's modes


@dataclass(frozen=True, slots=True)
class Network:
    """A built-in network, its comment, and the share of the task's learning rate that suits it."""

    name: str
    comment: str
    rate: float = 1.0


TABLE = Network(
    "table", "a linear path beside a hidden layer, with bends of the numbers; or linear"
)
HEAD = Network("linear", "the head on the base's features; or mlp")
SMALL = Network("convnet", "small, and not pretrained", rate=0.3)
PRIVATE = Network("linear", "few weights, because each gets noise")


@dataclass(frozen=True, slots=True)
class Wishes:
    """The owner's flags about the data; see `draft_job`. The `account` collects what the job
    leaves out."""

    classes: Sequence[str]
    base: str
    say: Say
    least: int
    account: Account
    has_statistics: bool
    trains: bool
    columns: dict[str, Draft] = field(default_factory=dict)  # filled from a table


@dataclass(frozen=True, slots=True)
class Sections:
    """The job from [model] on. `wish` is that of --base, the loss is `shared_by` so many columns,
    and `data` are the lines of [data]. `counts`: see `PrivateDraft`; only a table has them,
    and the section `statistics`."""

    network: Network
    base: Base | None
    wish: str
    task: Task
    shared_by: int
    data: str
    counts: Sequence[int] = ()
    wide: Adjustment = field(default_factory=Adjustment)
    statistics: str = ""

    @property
    def evaluation(self) -> str:
        """Folds, where a run is cheap."""
        return "held-out" if self.network is SMALL else "cross-validation"

    def text(self, private: PrivateDraft | None = None, sites: Sequence[str] = ()) -> str:
        """As TOML, for a roster of `sites`."""
        network, base, task = PRIVATE if private else self.network, self.base, self.task
        named, pin = bases.as_toml(base, self.wish) if base else ("", "")
        share = 1 if network is TABLE and not base else LESS
        usual = OPTIMIZER.format(
            rate=(task.drafted_rate or Optimizer().lr) * network.rate * self.wide.rate,
            penalty=task.drafted_penalty / self.shared_by * share * self.wide.penalty,
        )
        optimizer = private.optimizer() if private else usual
        line = f'name = "{network.name}"  # {network.comment}'
        options = "" if private else self.wide.options
        if len(sites) > 1 and not private and not task.has_events:
            options = INTERCEPTS.format(sites=toml_value(list(sites))) + options
        return f"[model]\n{named}{line}\n{options}\n{optimizer}\n[data]\n{self.data}{pin}"


def draft_job(
    source: str,
    predict: Sequence[str],
    kind: str,
    own: OwnTable,
    owners: int,
    *,
    least: int = LEAST_RECORDS,
    rows: int = 0,
    time: str = "",
    events: Sequence[str] = (),
    classes: Sequence[str] = (),
    choices: Choices | None = None,
    base: str = bases.NO_BASE,
    secure_aggregation: bool = False,
    sites: Sequence[str] = (),
    epsilon: float = 0.0,
    statistics: bool = False,
    trains: bool = True,
    say: Say = lambda _: None,
    columns: dict[str, Draft] | None = None,
) -> str:
    """The job's TOML text, in which no figure rests on fewer than `least` records. `rows`: the
    records of all owners, 0 if they are to tell each other. With the column `time`, the job
    predicts the time until that in `predict` has one of the `events`. `classes` are those that
    other owners may have. `base` is a name, a folder's path, or `bases.DEFAULT`; each may be
    downloaded. With a roster of `sites`, training goes on while `owners` of them are there. With
    an `epsilon`, the job has differential privacy, and guesses `rows` that are 0. A study with
    `statistics` has a model only if it `trains`. `say` gets lines for the owner alone, and last the
    account of what is left out. `columns` gets those of a table. Raises LearnerError."""
    form, _, path = source.partition(":")
    has_choices = choices not in (None, Choices())
    for_tables = {"--time": bool(time), "--column": has_choices, "--statistics": statistics}
    _check_flags(source, [flag for flag, is_given in for_tables.items() if is_given], epsilon)
    base = base if trains else bases.NO_BASE
    wishes = Wishes(classes, base, say, least, Account(), statistics and not epsilon, trains)
    if form == "csv":
        rest, weights = _of_table(path, predict, kind, own, time, events, choices, wishes)
    else:
        rest, weights = _of_images(Path(path).expanduser(), wishes)
    if columns is not None:
        columns.update(wishes.columns)
    everybody = len(sites) or owners
    private = _private(rest, path, epsilon, everybody, rows) if epsilon else None
    notes = [*private.notes(), *[study.NOT_PRIVATE] * bool(sites)] if private else []
    for line in (*notes, *wishes.account.lines()):
        say(line)
    name = toml_value(re.sub(r"[^\w -]", " ", Path(path).stem).strip() or "job")
    roster = study.study_section(sites, rest.evaluation if trains else "", is_private=bool(private))
    privacy = (private.privacy() if private else "") + SECURE * secure_aggregation
    head = f"{START}name = {name}\n\n{roster}{rest.statistics}"
    head += f"[privacy]\n{privacy}\n" * bool(privacy)
    if not trains:
        return f"{head}[data]\n{rest.data}"
    training = _training(
        weights, owners, everybody, rows, sum(rest.counts), private, is_secure=secure_aggregation
    )
    return head + training + rest.text(private, sites)


def _check_flags(source: str, for_tables: Sequence[str], epsilon: float) -> None:
    """Raises LearnerError if there is no job for this source and these flags."""
    form = source.partition(":")[0]
    if epsilon and "--time" in for_tables:
        raise LearnerError(
            "job",
            "--epsilon cannot protect a time to an event, whose loss compares records with each"
            " other; leave out --time, and predict whether the event came by a fixed time",
        )
    if form not in ("csv", "folder"):
        raise LearnerError(
            "data",
            f"{source}: a job can be drafted from a table or a folder of images; check the path."
            " Volumes, sound and other files need a training script (gossipd manual scripts)",
        )
    if form == "folder" and for_tables:
        raise LearnerError("data", f"{source}: {for_tables[0]} is for tables; leave it out")


def _training(
    weights: int,
    needed: int,
    owners: int,
    rows: int,
    own_rows: int,
    private: PrivateDraft | None,
    *,
    is_secure: bool,
) -> str:
    """The sections that say how the `owners` train, while the `needed` ones are there."""
    exchange = masked_exchange(weights) if is_secure else exchange_for(weights, owners)
    training = TRAINING.format(owners=needed, why=ALL_OWNERS * (is_secure and not private))
    if private:
        return f"{training}{private.length()}\n{exchange.section}"
    length = length_lines(rows, own_rows, owners, exchange)
    return f"{WEIGHTING}{training}{length}\n{exchange.section}"


def _private(rest: Sections, path: str, epsilon: float, owners: int, rows: int) -> PrivateDraft:
    """Raises LearnerError."""
    from learner.data.disk import folders

    if rest.network is SMALL:
        raise LearnerError(
            "job",
            "--epsilon needs a pretrained base for pictures, because the noise grows with the"
            " number of trained weights; name one with --base (gossipd manual pretrained)",
        )
    counts = rest.counts or [
        len(files) for *_, files in folders.contents(Path(path).expanduser()) if files
    ]
    data, features = tomllib.loads(rest.data), rest.base.width if rest.base else 0
    data |= data.pop("data", {})  # [data.columns]
    return PrivateDraft(epsilon, max(1, owners), rows, data, features, counts)


def _of_table(
    path: str,
    predict: Sequence[str],
    kind: str,
    own: OwnTable,
    time: str,
    events: Sequence[str],
    choices: Choices | None,
    wishes: Wishes,
) -> tuple[Sections, int]:
    """The job from [model] on, and about how many weights its model has."""
    from learner.data.tables.files.notation import Unclear
    from learner.data.tables.source import opened
    from learner.drafts import table_bases
    from learner.drafts.codebook import event_setting
    from learner.drafts.columns import class_counts, drafted_columns, redundancy
    from learner.drafts.drafting import as_toml

    table, least, account = opened(path, own), wishes.least, wishes.account
    try:
        drafted = drafted_columns(
            table,
            predict,
            kind,
            own,
            least=least,
            time=time,
            events=events,
            classes=wishes.classes,
            choices=choices,
            account=account,
        )
        task = tasks_for({name: one.column for name, one in drafted.items()})[0]
        choice = table_bases.choose(
            table, drafted, wishes.base, least=least, say=wishes.say, account=account
        )
    except (Unclear, ValueError) as error:
        raise LearnerError("data", f"{path}: {error}") from error
    wishes.columns.update(drafted)
    # The loss of several columns is their mean, so each weighs less against the penalty.
    shared_by = 1 if task.has_events else sum(one.column.predict for one in drafted.values())
    network = HEAD if choice.reads_all else TABLE
    predicted = [one.column for one in drafted.values() if one.column.predict]
    settings = PREPARATION + event_setting(predicted) + choice.settings
    data = f"{settings}\n{COLUMNS}{as_toml(drafted)}"
    outputs = max(len(predicted), len(predicted[0].classes))
    columns = {name: asdict(one.column) for name, one in drafted.items()}
    wide = adjustment(columns, len(table), task)
    if not wide.options:  # a wide table has a linear model and a strong penalty already
        wide = replace(wide, penalty=redundancy(table, drafted, own, least=least))
    weights = weights_for_table("linear" if wide.options else network.name, columns, outputs)
    counts = [len(table)]
    if task.has_classes:
        counts = class_counts(table, drafted, own)
    rest = Sections(network, choice.base, wishes.base, task, shared_by, data, counts, wide)
    if wishes.has_statistics:
        section = study.statistics_section(table, drafted, trains=wishes.trains)
        rest = replace(rest, statistics=section)
    return rest, weights


def _of_images(path: Path, wishes: Wishes) -> tuple[Sections, int]:
    """As `_of_table`."""
    from learner.data.disk import folders, masks
    from learner.data.disk.picture_groups import proposal
    from learner.drafts import class_folders, picture_settings, pictures_report

    found = folders.contents(path)
    filled = [(name, files) for _, name, files in found if files]
    if not filled:
        raise found.refusal(f"{path}: there is no folder with images of a class")
    confirmed = _all_classes([], wishes.classes)
    if why := str(masks.in_folder(path, found.paths, confirmed)):
        raise LearnerError("data", f"{path}: {why}")
    if why := class_folders.of_patients(found, confirmed):
        raise LearnerError(
            "data",
            f"{path}: the folders seem to be patients, not classes ({why}), and all members would"
            f" read their names in the job. {class_folders.REMEDY}",
        )
    classes = _all_classes([name for name, _ in filled], wishes.classes)
    if (count := len(classes) - len(confirmed)) >= class_folders.SEVERAL:
        wishes.say(
            f"warning: the names of {count} folders are in the job as classes, and all members"
            " read it; if they name people, do not submit it"
        )
    if len(classes) < 2:
        raise found.refusal(
            f"{path}: all images are of one class; name those of the other owners with --classes"
        )
    pictures_report.add_skipped(wishes.account, found, path)
    for line in folders.groups_in(found.files, ()).notes:
        wishes.say(str(line))
    lines = [
        'source = "own"  # each owner\'s images',
        f"{PREPARATION}classes = {toml_value(classes)}  # list those of all owners",
    ]
    if likely := proposal(found.files[0].by_class()):
        lines.append(f"{likely.setting}  # {likely}, which are held out together")
    base = bases.chosen(wishes.base, PICTURES, bases.FOR_PICTURES, wishes.say)
    if base is None:
        some = [file for _, files in filled for file in files[:: len(files) // 20 + 1]]
        size, colours = _form(some)
        lines += [f"image_size = {size}", f'image_colours = "{colours}"  # rgb or grey']
        lines.append('augment = ["shift"]  # add "flip" if left and right mean the same')
    lines.append(picture_settings.drafted(found.paths, wishes.least, wishes.account))
    network, shape = (HEAD, (base.width,)) if base else (SMALL, (3, MOST_PIXELS, MOST_PIXELS))
    weights = count_weights(network.name, shape, len(classes), {})
    return Sections(network, base, wishes.base, Data().task, 1, "\n".join(lines)), weights


def _all_classes(own: Sequence[str], others: Sequence[str]) -> list[str]:
    """The names of all owners' folders. Raises LearnerError."""
    if wrong := [name for name in others if name.startswith(".") or {"/", "\\"} & set(name)]:
        raise LearnerError("data", f"--classes: {wrong[0]} cannot be the name of a class's folder")
    return sorted({*own, *(unicodedata.normalize("NFC", name) for name in others)})


def _form(files: Sequence[Path]) -> tuple[int, str]:
    """The size and colours for a model of such images, from the readable ones."""
    from gossipd.inputs.pictures import PictureDamaged, opened

    sizes, is_grey = [], True
    for file in files:
        try:
            with opened(file) as image:
                sizes.append(min(image.size))
                is_grey = is_grey and image.mode in GREY
        except (OSError, PictureDamaged):  # `gossipd data check` names them
            continue
    usual = sorted(sizes)[len(sizes) // 2] if sizes else MOST_PIXELS
    return min(MOST_PIXELS, max(FEWEST_PIXELS, usual)), "grey" if sizes and is_grey else "rgb"
