"""The messages between the daemon and its learner process.

The daemon sends one command at a time, and the learner sends exactly one reply. During long work
the learner first replies with Working. The daemon can then send commands in LOOKS, and continues
the work with GoOn; the reply to GoOn is the next Working or the result.
Every message can have a payload of raw little-endian float32 bytes. Both processes run the same
version on one machine and the socketpair is private, so the decoder only detects programming
errors. The commands of masked sums are in `sums`. No torch, no Trio.
"""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass, field
from typing import Any, cast, get_args

import msgpack
import msgspec

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage
from learner.protocol.means import MaskValues, MeanCommand, MeanStepDone, OpenMean, ReduceShares
from learner.protocol.records import CompareRecords, Difference, RecordsCompared
from learner.protocol.sums import DescribeJoint, SumCommand, SumReply, Term


@dataclass(frozen=True, slots=True)
class Configure:
    """Load data and model, and the newest checkpoint if `resume`. Answered by Configured.

    `job` is the job's canonical JSON; `source` is the data source of this peer ('' for the job's),
    `data_dir` where torchvision finds or lays data sets; `part` the zero-based part of the
    partition; `threads` for torch (0: all cores). `checkpoint_dir` is made if it is not there.
    `lie`: the attack that this peer runs, '' for an honest one; `accomplices`: the other attackers.
    `posted` is the job's text as it was posted, for the checkpoints. `earlier` are the runs to
    continue from if this one has no checkpoint, in order of preference: the folder, the digest of
    the model's layout, and whether to continue the whole training at its round (else only the
    weights are loaded, and the round is 0). `script_socket` is where training scripts attach; for a
    job that trains one, the learner first replies with Working until a script is there. `device` is
    the setting learner.device, `last_device` the one on which this peer has trained before. `own`:
    what the owner says of the own table (`learner.job.columns.OwnTable`).
    """

    job: str
    source: str
    data_dir: str
    part: int
    checkpoint_dir: str
    resume: bool
    threads: int
    lie: str = ""
    accomplices: tuple[str, ...] = ()
    posted: str = ""
    earlier: tuple[tuple[str, str, bool], ...] = ()
    script_socket: str = ""
    device: str = "cpu"
    last_device: str = ""
    own: dict[str, Any] = field(default_factory=dict)
    least_records: int = 0  # behind a figure in a model's file (share.least_records)
    bases: str = ""  # the directory of pretrained models, which has the job's if it needs one
    site: str = ""  # this peer's, if it has an intercept or a baseline hazard


@dataclass(frozen=True, slots=True)
class Configured:
    """The learner is ready after `round` completed rounds. Its model was trained in `trained`
    rounds, earlier runs included (0: the initial model). `continues` is the earlier run that it
    continues, or ''.

    `layout` is the digest of parameter names, shapes and dtypes, `dimension` the length of a model
    as a flat vector, `values` that of a round's message, `message_bytes` its size as it is sent
    (`merge_bytes`: in the merge at the end),
    `exchanged` the names of its parts (for display), `keeps_sum` the algorithm's trait
    (`learner.job.algorithms`), `layout_text` a short description for display ('6 tensors, 9,098
    values'). `device` trains the model, '' if a script chooses it; `device_warning` is for the
    owner, and so are the `notes` on the data. `facts`: a digest of what the inputs are, if the job
    does not say it. `start`: a digest of the initial model if the copies of messages begin with it
    (gossip.wire sparse). `fragment_values`: the length of a part of the model that joining peers
    fetch (`Snapshot.fragment`). `depends_on_preparation`: another version of the preparation
    would give other inputs. Payload: the model's tensors and these facts (`tensors`).

    `fingerprint`: a digest of this peer's records and their split, which is never sent.
    `test_groups`: the held-out groups, or records. `data_changed` tells the owner how the data last
    changed in this run, after round `data_since`; '' and 0 if they never did.
    """

    layout: str
    layout_text: str
    dimension: int
    values: int
    message_bytes: int
    exchanged: tuple[str, ...]
    keeps_sum: bool
    round: int
    samples: int
    test_samples: int
    trained: int
    continues: str
    device: str = ""
    device_warning: OwnerMessage = NO_MESSAGE
    facts: str = ""
    notes: tuple[str, ...] = ()
    merge_bytes: int = 0
    start: str = ""
    fragment_values: int = 0
    depends_on_preparation: bool = False
    fingerprint: str = ""
    test_groups: int = 0
    data_since: int = 0
    data_changed: str = ""
    frozen: str = ""  # the digest of the frozen weights (`gossipd.script.frozen`)
    meaning: str = ""  # of a script's facts, one by one (`tensors`)
    changes_in_version_3: bool = False  # of the preparation: version 2 gives other pixels


@dataclass(frozen=True, slots=True)
class RunLocal:
    """Do round `round`'s local work. Answered by LocalDone with the message, or by Working.

    `restart`: the set of participating peers changed since the previous round. `lie_to`: the
    neighbours for which an attacker forges messages. `rests`: do no optimizer step. `records`: the
    training records of all `sites`; both are 0 if sites do not tell them (`learner.job.sizes`).
    `effective_steps`: as how many steps a round by the clock counts, 0 if no pace is known.
    """

    round: int
    restart: bool = False
    lie_to: tuple[str, ...] = ()
    rests: bool = False
    records: int = 0
    sites: int = 0
    effective_steps: int = 0


@dataclass(frozen=True, slots=True)
class LocalDone:
    """Payload: float32 [1 + len(lie_to), values], the message and then the forged ones; none in
    async jobs, where the message follows the mixing. With
    gossip.wire topk it is the changes since the last message, or first the whole copy (see Mix).
    `loss` is the mean training loss, None without training; `seconds` exclude the pauses; `figures`
    are those that a training script reported; `ended`: it trains no further, and the next rounds
    only mix; `samples`: its training records now, 0 for other trainers. By the clock, the steps
    count as `effective_steps`, for which their change was multiplied by `scale`. `outlier`: what
    the owner has to know of `training.guard`. Steps that it has held back are not in `steps`."""

    round: int
    loss: float | None
    steps: int
    seconds: float
    figures: dict[str, float] = field(default_factory=dict)
    ended: bool = False
    samples: int = 0
    effective_steps: int = 0
    scale: float = 1.0
    outlier: OwnerMessage = NO_MESSAGE


@dataclass(frozen=True, slots=True)
class RunAhead:
    """Between a round's RunLocal and its Mix, take the first `training.delay` steps of the next
    round. The model stays as it was sent; the next RunLocal adds these steps to the mixed one, and
    reports them. Answered by RanAhead, or by Working."""


@dataclass(frozen=True, slots=True)
class RanAhead:
    """The steps are taken."""


@dataclass(frozen=True, slots=True)
class Working:
    """The learner works on round `round`, has done `done` of its `steps` batches, and waits for
    GoOn before the next one. `no_script`: it waits for a training script, and why. Before
    Configured, `done` of `steps` records have their features, and the others take `left_s`."""

    round: int
    done: int
    steps: int
    no_script: str = ""
    left_s: float | None = None


@dataclass(frozen=True, slots=True)
class GoOn:
    """Continue after Working. Answered like the command that started the work."""


@dataclass(frozen=True, slots=True)
class Mix:
    """Mix round `round`. Payload: float32 [len(weights) + added, values].

    `own_weight` plus the sum of `weights` is 1. In async jobs, each message was exchanged for an
    earlier one of this peer; these follow them, as many again. The last `added`
    vectors are steps that are added without a weight (`exchange.older_pairs`). Answered by Mixed;
    in async jobs with the new message, as in LocalDone. `senders` are the peers of `weights`, for
    attackers and copies. In sync jobs, further `sizes` are earlier messages of this peer. Those of
    the last senders, which are idle, are compared with them, and their weights are outside the sum.

    With gossip.wire topk, the payload has `sizes` bytes from each sender: its whole copy (float32
    [values] and the last changes), or the changes of the last rounds, `message_bytes` each. The
    learner keeps the other neighbours' copies that are in `copies`.

    `counts`: the round is complete. Otherwise this peer is cut off from the others, and does the
    round's work again. `judged`: the sender whose message a following Judge is about.
    """

    round: int
    own_weight: float
    weights: tuple[float, ...]
    added: int = 0
    senders: tuple[str, ...] = ()
    sizes: tuple[int, ...] = ()
    copies: tuple[str, ...] = ()
    counts: bool = True
    judged: str = ""


@dataclass(frozen=True, slots=True)
class Mixed:
    """`round` rounds are complete. `distance` is the estimated relative consensus distance:
    sqrt(mean over self and inbox of ||x_j - x̄||²) / ||x̄||; None when the inbox was empty.
    `change` is the relative change of the model in this round, None unless the job needs it; `loss`
    the mean training loss of steps after mixing, None without any. `weights`: the final weight of
    each vector in the inbox (0: rejected by the rule), None for rules that work coordinate by
    coordinate. `rejected`: the indices of vectors with NaN or infinity."""

    round: int
    loss: float | None
    change: float | None
    seconds: float
    distance: float | None
    weights: tuple[float, ...] | None
    rejected: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Meet:
    """Complete an exchange with a neighbour that took several rounds: x ← x + (theirs − mine) / 2.
    Payload: float32 [2, values], this peer's message and the neighbour's. With gossip.wire topk,
    these are whole copies, and the learner keeps that of `peer`, of `round`. `share` replaces the
    half, unless the algorithm is a class from outside. Answered by Met."""

    peer: str = ""
    round: int = 0
    share: float = 0.5


@dataclass(frozen=True, slots=True)
class Met:
    """`rejected`: a message had NaN or infinity, and the model did not change."""

    rejected: bool


@dataclass(frozen=True, slots=True)
class OfferMerge:
    """Return the model for exchange number `step` of the merge at the end of a job. Answered by
    MergeOffered, with a payload as in LocalDone."""

    step: int
    lie_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class MergeOffered:
    """`sketch`: numbers that differ as much as two models do (`learner.exchange.merging`).
    `digest`: of the model's bits, '' if the merge cannot make them equal."""

    sketch: tuple[float, ...]
    digest: str = ""


@dataclass(frozen=True, slots=True)
class Merge:
    """Average the model with those in the payload, one from each of `senders`. `own_weight` plus
    the sum of `weights` is 1. Without senders, the step is over. If it `takes`, the only sender's
    model replaces this one bit for bit. Answered by Merged."""

    step: int
    own_weight: float
    weights: tuple[float, ...]
    senders: tuple[str, ...]
    takes: bool = False


@dataclass(frozen=True, slots=True)
class Merged:
    """`distance` and `rejected` as in Mixed."""

    distance: float | None
    rejected: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """Replace the model by the weighted average of the payload and continue at `round`.

    Payload: float32 [len(weights), dimension], models only; `weights` are positive and need not
    sum to 1. `earlier`: the rounds that they were trained in earlier runs. Resets the optimizer.
    With `fragment` > 0, the payload has this fragment of the models, and the last one of them
    `is_last`. Answered by Bootstrapped.
    """

    round: int
    weights: tuple[float, ...]
    earlier: int = 0
    fragment: int = 0
    is_last: bool = True


@dataclass(frozen=True, slots=True)
class Bootstrapped:
    """The averaged model's own held-out accuracy (a fraction) and loss, before any local step."""

    round: int
    accuracy: float | None
    test_loss: float | None


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Return the current model. Answered by SnapshotTaken with payload float32 [dimension]. With
    `fragment` > 0, the payload is that part of the model; parts that are requested one after the
    other are of the same round. With `sent`, which needs gossip.wire topk: this peer's copy at its
    neighbours after the last message (see Mix), and that message's round."""

    fragment: int = 0
    sent: bool = False


@dataclass(frozen=True, slots=True)
class SnapshotTaken:
    round: int


@dataclass(frozen=True, slots=True)
class Evaluate:
    """Evaluate the current model on the held-out data. Answered by Evaluated. `if_changed`:
    take the last one if it is of these weights, and none of a script that is ahead of them."""

    if_changed: bool = False
    is_brief: bool = False  # accuracy and loss are enough


@dataclass(frozen=True, slots=True)
class Scores:
    """What follows from a model's outputs on the held-out records. Each dictionary has `accuracy`,
    `loss` and the task's metrics, as far as its records have them; none has a script's own."""

    main: str  # the name of the figure that matters most
    event: str = ""  # the class that sensitivity is about
    unit: str = ""  # of the predicted column
    groups: int = 0  # how many of the records are independent
    all: dict[str, float] = field(default_factory=dict)  # with the number of `records`
    constant: dict[str, float] = field(default_factory=dict)  # of the constant answer
    # On the records that choose models and on the others, with the number of `records`. All three
    # are empty if records are too few to choose.
    choosing: dict[str, float] = field(default_factory=dict)
    reporting: dict[str, float] = field(default_factory=dict)
    reporting_constant: dict[str, float] = field(default_factory=dict)
    # For "all", "choosing" and "reporting": the number of groups, and that of each class.
    counts: dict[str, tuple[int, ...]] = field(default_factory=dict)
    lead: float = 0.0  # over the constant answer, in standard errors (`gossipd.tasks.lead`)
    dead: float = 0.0  # of the layer with most ReLU units that are 0 for all records, their share


@dataclass(frozen=True, slots=True)
class Evaluated:
    """A model after `round` rounds: accuracy (a fraction) and mean loss on so many samples, and
    other figures: the task's metrics, or those of a training script."""

    round: int
    accuracy: float | None
    test_loss: float | None
    samples: int
    seconds: float = 0.0
    figures: dict[str, float] = field(default_factory=dict)
    scores: Scores | None = None  # None for a script that gives no outputs
    last: dict[str, Any] = field(default_factory=dict)  # as the owner gets them (`model_figures`)
    not_chosen: str = ""  # why no best model can be chosen, '' if one can
    counted: int = 0  # a script's own accuracy rests on at least so many records

    def __post_init__(self) -> None:
        if isinstance(given := cast("object", self.scores), dict):  # as it is decoded
            object.__setattr__(self, "scores", Scores(**given))


# What the message of a neighbour does to this peer's loss on held-out samples: it makes it better;
# worse, in some classes; worse, and better in none; or nobody can say.
HELPS, OTHER_CLASSES, HARMS, UNSURE = "helps", "other classes", "harms", "unsure"


@dataclass(frozen=True, slots=True)
class Judge:
    """Compare the model after a mixing with one without the message that Mix names. Answered by
    Judged."""


@dataclass(frozen=True, slots=True)
class Judged:
    """How much the messages of `peer` raise the probability of the right answer (of values and
    training scripts: lower the loss, relative to it), with half of the 95 % interval: the mean of
    so many rounds. No peer: there was nothing to compare."""

    peer: str = ""
    verdict: str = UNSURE
    gain: float = 0.0
    error: float = 0.0
    rounds: int = 0
    seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class PlanPrivacy:
    """Choose the noise of a private job's steps from round `round` on. Answered by PrivacyPlanned.

    `taken` are the private steps on this peer's data so far: whether of this run, the noise, the
    rate, and their number. `epsilon` and `delta` are the owner's limit over all jobs; with
    `epsilon` 0 there is none. `declared` is an ε that this run has spent besides.
    """

    round: int
    taken: tuple[tuple[bool, float, float, int], ...]
    epsilon: float
    delta: float
    declared: float = 0.0


@dataclass(frozen=True, slots=True)
class PrivacyPlanned:
    """The noise (a standard deviation, relative to the clipping norm), the probability of a record
    to be in a step, the steps of a round, and how many rounds the limits afford. If that
    is none although nothing was spent, the `reason` is for the owner."""

    noise: float
    rate: float
    steps: int
    rounds: int
    reason: OwnerMessage = NO_MESSAGE


@dataclass(frozen=True, slots=True)
class CountPrivacy:
    """The ε of `steps` (noise, rate, number) at the job's δ. Answered by PrivacyCounted."""

    steps: tuple[tuple[float, float, int], ...]


@dataclass(frozen=True, slots=True)
class PrivacyCounted:
    """See CountPrivacy."""

    epsilon: float


@dataclass(frozen=True, slots=True)
class Attack:
    """Try to tell this peer's training records from others by the message of the current round:
    once when it is there, and again (`is_mixed`) after the mixing. Answered by Attacked."""

    is_mixed: bool = False


@dataclass(frozen=True, slots=True)
class Attacked:
    """After the mixing, as in `learner.privacy.meter.Guesses`; `right` is None before it, and if
    there is nothing to compare."""

    right: float | None = None
    error: float = 0.0
    members: int = 0
    others: int = 0
    messages: int = 0


@dataclass(frozen=True, slots=True)
class Export:
    """Write the current model to `path` as safetensors: as the last one, or as the best one if it
    was `chosen_on` records (`model_figures`). Answered by Exported."""

    path: str
    chosen_on: str = ""


@dataclass(frozen=True, slots=True)
class Exported:
    path: str
    size_bytes: int
    figures: dict[str, Any] = field(default_factory=dict)  # of this model, if they are known


@dataclass(frozen=True, slots=True)
class HashModel:
    """Name the tensors that Export would write. Answered by ModelHashed."""


@dataclass(frozen=True, slots=True)
class ModelHashed:
    """`sha256`: see `learner.metadata.model_hash`. `shared_sha256`: of the values that peers
    exchange, without personal layers and counters."""

    sha256: str
    shared_sha256: str


@dataclass(frozen=True, slots=True)
class Import:
    """Replace the model by that of the safetensors file `path`, a state_dict or a checkpoint. Keeps
    the round and resets the optimizer. Answered by Imported."""

    path: str


@dataclass(frozen=True, slots=True)
class Imported:
    """The file's model on the held-out data, before any local step, and as in Configured how many
    rounds count as `trained` from now on."""

    path: str
    round: int
    trained: int
    accuracy: float | None
    test_loss: float | None


@dataclass(frozen=True, slots=True)
class SaveCheckpoint:
    """Write a checkpoint, atomically. In the middle of a round, a resumed learner does the
    remaining batches. Answered by CheckpointSaved or Failed('disk', …). `evaluates`: first, so that
    the model's figures are known."""

    evaluates: bool = False


@dataclass(frozen=True, slots=True)
class CheckpointSaved:
    path: str
    round: int
    seconds: float
    figures: dict[str, Any] = field(default_factory=dict)  # as in Exported


@dataclass(frozen=True, slots=True)
class Finish:
    """The run has had its last round: give the algorithm its call for that, unless it has had it
    (`learner.algorithms.finishing`). Answered by Finished."""


@dataclass(frozen=True, slots=True)
class Finished:
    """`was_called`: the algorithm has had its call now, so the model may have changed."""

    was_called: bool


@dataclass(frozen=True, slots=True)
class AwaitScript:
    """Wait until a training script is attached, after the last one has ended. Answered by
    ScriptAttached, or by Working."""


@dataclass(frozen=True, slots=True)
class ScriptAttached:
    """A script with this number of training samples is attached."""

    samples: int


@dataclass(frozen=True, slots=True)
class TellScript:
    """Tell the training script, if there is one, to `pause`, `resume` or `finish`, that its model
    cannot be trained (`refuse`), or something for its owner (`say`). Answered by ScriptTold."""

    word: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class ScriptTold:
    """The script has been told."""


@dataclass(frozen=True, slots=True)
class ReadRows:
    """In place of Configure, for a job without a model. Answered by RowsRead."""

    job: str
    source: str
    own: dict[str, Any]


@dataclass(frozen=True, slots=True)
class RowsRead:
    """The table fits the job."""


@dataclass(frozen=True, slots=True)
class Compute:
    """Begin the study's answer, for this `computation.Group`. Answered by Computed."""

    sites: tuple[str, ...]
    own: int
    least_records: int
    checks_parts: bool = True
    earlier_tables: tuple[tuple[int, ...], ...] = ()


@dataclass(frozen=True, slots=True)
class TakeTotal:
    """Payload: int64 [n], the total of the last terms. Answered by Computed."""


@dataclass(frozen=True, slots=True)
class Computed:
    """The `answer` as JSON; until then '', with the next terms as payload, int64 [n]."""

    answer: str = ""


@dataclass(frozen=True, slots=True)
class Failed:
    """The command failed and changed nothing.

    `kind` is one of data, model, job, disk, layout, checkpoint, script, bug, or anew: another
    learner can go on from the checkpoint. `message` tells the
    user what to do. A traceback, if any, is in the learner's log. `told` is the
    reason for other peers (`learner.job.reasons`).
    """

    kind: str
    message: OwnerMessage
    told: str = ""


Command = (
    Configure | RunLocal | GoOn | Mix | Meet | Bootstrap | Snapshot | Evaluate | Export | Import
    | SaveCheckpoint | AwaitScript | TellScript | PlanPrivacy | Attack | OfferMerge | Merge | Judge
    | RunAhead | Finish | HashModel | CountPrivacy | SumCommand | ReadRows | Compute | TakeTotal
    | CompareRecords | MeanCommand
)  # fmt: skip
Reply = (
    Configured | LocalDone | Working | Mixed | Met | Bootstrapped | SnapshotTaken | Evaluated
    | Exported | Imported | CheckpointSaved | ScriptAttached | ScriptTold | PrivacyPlanned
    | Attacked | MergeOffered | Merged | Judged | RanAhead | Finished | Failed | ModelHashed
    | PrivacyCounted | SumReply | RowsRead | Computed | RecordsCompared | MeanStepDone
)  # fmt: skip
Message = Command | Reply

# Commands that do not change the state of a round, and are allowed during one.
LOOKS = (Snapshot, Evaluate, Export, HashModel, SaveCheckpoint, TellScript, DescribeJoint)

_KINDS: dict[str, type[Any]] = {cls.__name__: cls for cls in get_args(Message)}
# The fields that hold dataclasses, which msgpack delivers as maps, and their types.
_NESTED: dict[type[Any], tuple[str, Any]] = {
    **dict.fromkeys((MaskValues, ReduceShares, OpenMean), ("group", tuple[Term, ...])),
    Failed: ("message", OwnerMessage),
    Configured: ("device_warning", OwnerMessage),
    LocalDone: ("outlier", OwnerMessage),
    PrivacyPlanned: ("reason", OwnerMessage),
    RecordsCompared: ("differences", tuple[Difference | None, ...]),
}


def encode(message: Message) -> bytes:
    """One msgpack array: the kind, then the fields in order."""
    fields = [getattr(message, name) for name in message.__match_args__]
    packed: bytes = msgpack.packb([type(message).__name__, *fields], default=dataclasses.asdict)
    return packed


def decode(data: bytes) -> Message:
    """The inverse of `encode`. Raises ValueError for anything else."""
    try:
        unpacked = msgpack.unpackb(data, use_list=False)
    except TypeError as error:  # a map as the key of a map
        raise ValueError(f"malformed learner message: {error}") from None
    if not isinstance(unpacked, tuple) or not unpacked:
        raise ValueError("a learner message is an array [kind, fields…]")
    kind, *fields = unpacked
    if not isinstance(kind, str) or kind not in _KINDS:
        raise ValueError(f"unknown learner message {kind!r}")
    try:
        message: Message = _KINDS[kind](*fields)
        if type(message) in _NESTED:
            name, field_type = _NESTED[type(message)]
            value: Any = msgspec.convert(getattr(message, name), field_type)
            message = dataclasses.replace(message, **{name: value})
    except (TypeError, msgspec.ValidationError) as error:
        raise ValueError(f"malformed learner message {kind}: {error}") from None
    return message
