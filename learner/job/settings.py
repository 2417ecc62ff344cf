"""The settings of a job.

Each section of the job's file is a frozen dataclass, either here or in `learner.job.sections`.
`learner.schema.setting` explains how their fields are declared. The docstrings of the sections, and
the help texts, become docs/reference/job.md. W is the mixing matrix.

The settings of a single peer, such as the path of its data or its part, are not in the job but in
that peer's configuration.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from gossipd.bases.pin import Base
from learner.job.algorithms import ALGORITHMS, QUASI_GLOBAL, Traits, those, traits_of
from learner.job.brought_code import is_brought
from learner.job.data_sources import DOWNLOADS, is_local
from learner.job.fields import FIELDS, Fields, averages_steps
from learner.job.references import call, is_code_reference
from learner.job.sections.data import AUGMENTATIONS, Data, Partition
from learner.job.sections.experiment import Experiment
from learner.job.sections.model import AS_RELEASED, BY_OUTPUTS, MODELS, Model
from learner.job.sections.plan import PlanSettings
from learner.job.sections.statistics import Statistics
from learner.job.sections.study import Study
from learner.job.sections.training import Privacy, Training
from learner.job.secure_sums import MIN_MEMBERS
from learner.schema import found, section, setting, table_without

__all__ = [
    "ALGORITHMS",
    "AS_RELEASED",
    "AUGMENTATIONS",
    "BASE_SHARES",
    "BY_OUTPUTS",
    "FEW_A_ROUND",
    "MODELS",
    "RULES",
    "SPARSE_FRACTION",
    "TOPOLOGIES",
    "Algorithm",
    "Data",
    "Experiment",
    "Gossip",
    "Job",
    "Model",
    "Optimizer",
    "Partition",
    "Privacy",
    "Robust",
    "Statistics",
    "Study",
    "Training",
]

TOPOLOGIES = (
    "expander", "complete", "ring", "star", "torus", "random-regular", "erdos-renyi", "exponential",
    "one-peer-exponential", "base-k", "random-matching", "static",
)  # fmt: skip
# How to mix if some neighbours may be Byzantine (learner.aggregation.rules).
RULES = (
    "mean", "nna", "monna", "clipped-gossip", "clipped-sum", "remove-then-clip", "ios", "balance",
    "median", "trimmed-mean", "byzfl",
)  # fmt: skip
# Graphs in which a peer has too few neighbours per round to detect Byzantine ones.
FEW_A_ROUND = ("one-peer-exponential", "base-k", "random-matching")
# The fraction of a model's values that `gossip.wire = "sparse"` sends per round.
SPARSE_FRACTION = 0.1
# The default learning rate of a base as a fraction of the head's, by `model.trained`. A new head
# needs a rate that would ruin pretrained weights. These are guesses, tried in short runs.
BASE_SHARES = {"adapters": 0.1, "all": 0.01}


def _named(default: str, help: str, known: tuple[str, ...], **more: Any) -> Any:
    """Declare a setting whose value is one of the `known` names, or a code reference."""
    also = "package.module:name", is_code_reference
    return setting(default, help, choices=known, also=also, **more)


@dataclass(frozen=True, slots=True)
class Algorithm:
    """The decentralised optimisation algorithm (gossipd manual algorithms)."""

    name: str = _named(
        "qg-dsgdm",
        "the algorithm; `algorithm = NAME` at the top of the job is short for it. For training"
        " scripts, the default is scaffold, or dpsgd where that cannot serve",
        ALGORITHMS,
    )
    mu: float = setting(
        0.1, "qg-dsgdm: the weight of a round's model change in the quasi-global momentum",
        minimum=0, maximum=1,
    )  # fmt: skip
    beta1: float = setting(0.9, "gtadam: decay of the mean", minimum=0, maximum=0.9999999)
    beta2: float = setting(0.999, "gtadam: decay of the square", minimum=0, maximum=0.9999999)
    cap: float = setting(1e6, "gtadam: bound of the square (G)", minimum=1e-30, maximum=1e30)
    epsilon: float = setting(1e-8, "gtadam: added inside the root", minimum=1e-30, maximum=1)
    contraction: float = setting(
        0.0,
        "consensus: a bound on |λ2| of the mixing matrix (1 − spectral gap), for Chebyshev"
        " acceleration on a graph that stays the same; 0 is plain averaging",
        minimum=0, maximum=0.9999999,
    )  # fmt: skip
    weighting: str = setting(
        "equal",
        "equal: each peer counts the same; samples: each training record does, and peers tell how"
        " many they have; quality (dpsgd): scale a neighbour's weight by exp(−its training loss)",
        choices=("equal", "samples", "quality"),
    )
    outer_lr: float = setting(
        0.7, "gossip-nesterov, noloco: learning rate of the outer step", minimum=0, maximum=10
    )
    outer_momentum: float = setting(
        0.5, "gossip-nesterov, noloco: momentum of the outer step", minimum=0, maximum=0.9999
    )
    outer_pull: float = setting(
        0.7, "noloco: how far a round pulls to the others' models", minimum=0, maximum=10
    )
    traits: dict[str, Any] = setting(
        {},
        "of package.module:name, what peers must know of it without running it, such as"
        " {own_steps = true} (gossipd manual algorithms)",
        since=12,
    )
    options: dict[str, Any] = setting({}, "keyword arguments for package.module:name", since=12)


@dataclass(frozen=True, slots=True)
class Optimizer:
    """The optimizer of the local steps; its state is not exchanged."""

    name: str = setting(
        "sgd",
        "the optimizer of the local steps, for " + those(lambda traits: not traits.own_steps),
        choices=("sgd", "adam", "adamw"),
    )
    lr: float = setting(0.1, "learning rate", minimum=0, maximum=1_000)
    base_share: float = setting(
        0.0,
        "the learning rate of a fine-tuned base as a share of lr, which is that of the head; 0 is"
        f" {BASE_SHARES['adapters']} for adapters and {BASE_SHARES['all']} for all",
        minimum=0,
        maximum=1_000,
        since=18,
    )
    momentum: float = setting(
        0.9, "for sgd, and β of qg-dsgdm and gt-nsgdm", minimum=0, maximum=0.9999
    )
    nesterov: bool = setting(False, "sgd only; needs momentum > 0")
    weight_decay: float = setting(
        0.0, "L2 penalty, as torch's SGD and Adam add it; adamw decouples it", minimum=0, maximum=10
    )
    penalty: float = setting(
        0.0,
        "L2 penalty times the training records of all sites, so that more records need less of it."
        " It is weaker the further the loss is below that of the constant answer (not in private"
        " jobs), and spares the last bias",
        minimum=0,
        maximum=1e9,
        since=18,
    )
    clip_norm: float = setting(
        5.0, "clip each batch's gradient to this Euclidean norm; 0 is off", minimum=0, maximum=1e9
    )
    schedule: str = setting(
        "constant",
        "decay of the learning rate over the job's steps: cosine and linear to 0, step by `decay`",
        choices=("constant", "cosine", "linear", "step"),
    )
    warmup_steps: int = setting(
        0, "steps in which the learning rate first rises to lr", minimum=0, maximum=10**9
    )
    decay: float = setting(0.1, "schedule step: factor", minimum=0, maximum=1)
    decay_steps: int = setting(
        1000, "schedule step: steps between two decays", minimum=1, maximum=10**9
    )
    # Off by default: it gains 3 points from a rate of 0.01, but ruins a model at the default rate.
    scaling: str = setting(
        "none",
        "multiply lr by the number of peers that train (linear) or by its square root (sqrt). A"
        " peer counts from its first round to the end of the run, also while it is away, and tells"
        " the others its number of records to the nearest power of two",
        choices=("none", "linear", "sqrt"),
        since=18,
    )

    def factor(self, peers: int) -> float:
        """By how much `scaling` multiplies the learning rate if so many peers train (Goyal et al.,
        "Accurate, large minibatch SGD", 2017; Krizhevsky, "One weird trick", 2014)."""
        return {"linear": float(peers), "sqrt": math.sqrt(peers)}.get(self.scaling, 1.0)


@dataclass(frozen=True, slots=True)
class Gossip:
    """The mixing graph and its weights."""

    topology: str = _named(
        "expander",
        "the mixing graph"
        " (gossipd manual algorithms); exponential, one-peer-exponential, base-k and"
        " random-matching bring their own weights",
        TOPOLOGIES,
    )
    degree: int = setting(
        6,
        "neighbours per peer in expander (even) and random-regular; partners per round in base-k;"
        " rounds until random-matching repeats",
        minimum=1,
        maximum=64,
    )
    probability: float = setting(
        0.5, "erdos-renyi: the probability of each edge", minimum=0.0, maximum=1.0
    )
    edges: tuple[str, ...] = setting(
        (),
        'for static, with peer names or ids: "A B", "A B WEIGHT", or directed "A -> B WEIGHT"; in a'
        ' job file `network = "FILE.json"` reads them from a network file',
    )
    mixing: str = setting(
        "metropolis",
        "metropolis: 1 / (1 + larger degree), preserves the mean; uniform: 1 / (1 + own degree)",
        choices=("metropolis", "uniform"),
    )
    wire: str = setting(
        "fp32",
        "how models are sent: fp32, bf16 (half the bytes), int8 (a quarter), topk (the largest"
        " changes; sync only) or sparse (a tenth of the changes, by their signs; sync only, for 20"
        " or more local steps); the mean of all models is preserved. auto: gossipd chooses when the"
        " job is submitted",
        choices=("fp32", "bf16", "int8", "topk", "sparse", "auto"),
        since=12,
    )
    fraction: float = setting(
        0.01,
        "topk: the part of a model's values that is sent per round",
        minimum=0.0001,
        maximum=0.25,
        since=12,
    )
    fragments: int = setting(
        1,
        "the number of parts of the model; a round exchanges one of them, in turn: for models that"
        " are large for the memory or the connections",
        minimum=1,
        maximum=10_000,
        since=12,
    )
    options: dict[str, Any] = setting({}, "keyword arguments for package.module:name", since=12)

    @property
    def sends_changes(self) -> bool:
        """Whether a message has only the largest changes of the sender's public copy."""
        return self.wire in ("topk", "sparse")

    @property
    def sent_fraction(self) -> float:
        """With `sends_changes`, the fraction of a model's values that is sent per round."""
        return SPARSE_FRACTION if self.wire == "sparse" else self.fraction

    @property
    def own_graph(self) -> Callable[[int], object] | None:
        """The function of a topology from outside, or None. It takes the number of peers and
        returns the edges, or raises LearnerError (job)."""
        if not is_code_reference(self.topology):
            return None
        return partial(call, self.topology, self.options)


@dataclass(frozen=True, slots=True)
class Robust:
    """Mixing that tolerates Byzantine neighbours ("liars", gossipd manual robustness)."""

    liars: int = setting(
        0, "maximum number of Byzantine neighbours of a peer; 0: plain averaging by W",
        minimum=0, maximum=1_000,
    )  # fmt: skip
    rule: str = _named(
        "nna",
        "with liars, which should be fewer than a third of the neighbours: nna (leave out the"
        " `liars` models farthest from the own one) or another robust rule"
        " (gossipd manual robustness); mean: W averages all the same;"
        " balance and byzfl take the keys"
        " below; package.module:name is taken without liars too",
        RULES,
    )
    gamma: float = setting(
        0.3, "balance: accept models within γ·exp(−κ·t/T) times the norm of the own model",
        minimum=0, maximum=1_000,
    )  # fmt: skip
    kappa: float = setting(1.0, "balance: κ, how fast that bound shrinks", minimum=0, maximum=100)
    alpha: float = setting(0.5, "balance: the weight of the own model", minimum=0, maximum=1)
    aggregator_info: dict[str, Any] = setting(
        {}, 'byzfl: {name = "TrMean", parameters = {f = 1}}; f is `liars` by default'
    )
    pre_agg_list: tuple[dict[str, Any], ...] = setting(
        (), 'byzfl: pre-aggregators, as [{name = "NNM", parameters = {f = 1}}]'
    )
    options: dict[str, Any] = setting({}, "keyword arguments for package.module:name", since=12)

    @property
    def active(self) -> bool:
        """Whether a robust rule replaces the weighted average by W."""
        return (self.liars > 0 and self.rule != "mean") or is_code_reference(self.rule)


@dataclass(frozen=True, slots=True)
class Job:
    """A job. `Job()` is the default: an MLP on the embedded digits."""

    name: str = setting("digits", "a name for users", continues=True)
    seed: int = setting(
        1, "seed of the initial model, of the partition and of the batches", minimum=0,
        maximum=2**31 - 1,
    )  # fmt: skip
    algorithm: Algorithm = section(Algorithm)
    model: Model = section(Model)
    data: Data = section(Data)
    partition: Partition = section(Partition)
    optimizer: Optimizer = section(Optimizer)
    training: Training = section(Training)
    gossip: Gossip = section(Gossip)
    robust: Robust = section(Robust)
    privacy: Privacy = section(Privacy)
    study: Study = section(Study)
    statistics: Statistics = section(Statistics)
    experiment: Experiment = section(Experiment)
    plan: PlanSettings = section(PlanSettings)
    # The remaining fields are no settings. `learner.job.reading` records in them what the file of a
    # script's job has left open. The two tuples are None for other jobs, and for a posted job.
    algorithm_keys: tuple[str, ...] | None = found(None)  # the file's keys in [algorithm]
    leaves_plan: bool = found(False)
    # Whether the file sets gossip.topology or gossip.degree, although to their default values.
    names_graph: bool = found(False)
    length_keys: tuple[str, ...] | None = found(None)  # the file's keys of the run length

    @property
    def has_statistics(self) -> bool:
        """Whether the job asks for built-in statistics, as opposed to a script's."""
        statistics = self.statistics
        return statistics.table_one or statistics.curves or statistics.regression != "none"

    @property
    def trains(self) -> bool:
        """Whether the job trains a model, and does not only compute statistics."""
        return not self.statistics.only

    def rests(self, round: int) -> bool:
        """Whether a round only mixes, as the last `privacy.settle` rounds of a private job do."""
        return self.privacy.active and round > self.training.rounds - self.privacy.settle

    def runs_ahead(self, round: int) -> bool:
        """Whether the built-in trainer begins the next round during this one's exchange."""
        has_next = round < self.training.rounds and not self.rests(round + 1)
        return self.training.delay > 0 and not self.trains_script and has_next

    @property
    def restarted_momentum(self) -> float:
        """The momentum of the local steps if each round restarts it, as qg-dsgdm does; else 0."""
        return self.optimizer.momentum if self.algorithm.name == QUASI_GLOBAL else 0.0

    @property
    def can_merge(self) -> bool:
        """Whether the peers can merge (`learner.job.merging`). One-way edges cannot carry the
        result back. Async peers end at different times, and wait for each other only if the job
        asks for a merge. A run without rounds has nothing to merge.
        """
        if not self.training.rounds:
            return False
        has_common_end = self.training.mode == "sync" or self.training.merge == "end"
        return has_common_end and not any("->" in edge for edge in self.gossip.edges)

    @property
    def merges(self) -> bool:
        """Whether the job asks for a merge at its end, and can have one."""
        return self.training.merge == "end" and self.can_merge

    @property
    def trains_script(self) -> bool:
        """Whether each peer's own training script does the local steps."""
        return self.model.name == "script"

    @property
    def peers_needed(self) -> int:
        """The number of peers below which training pauses."""
        return max(self.training.min_peers, self.fewest_peers)

    @property
    def fewest_peers(self) -> int:
        """The peers that the job needs whatever its `training.min_peers` is.

        With a robust rule against b Byzantine peers, a peer needs b + 1 others, so that at least
        one of them is honest. A peer that trained alone meanwhile would move too far from the
        others. With secure aggregation, this is the fewest peers whose updates may be in one sum.
        """
        if self.privacy.secure_aggregation:
            return MIN_MEMBERS
        return self.robust.liars + 2 if self.robust.liars and self.robust.active else 1

    @property
    def traits(self) -> Traits:
        return traits_of(self.algorithm.name, self.algorithm.traits)

    @property
    def message_fields(self) -> Fields:
        """The vectors and scalars that the algorithm sends in a round; () for a class from outside,
        whose message is unknown.
        """
        return FIELDS.get(self.algorithm.name, ())

    @property
    def only_averages(self) -> bool:
        """Whether a round averages the models by W, and the algorithm tolerates small further
        changes of the models, as from a late exchange (the trait `over_rounds`).
        """
        has_graph_weights = self.algorithm.weighting != "quality"
        return self.traits.over_rounds and has_graph_weights and not self.robust.active

    @property
    def accelerates(self) -> bool:
        """Whether Chebyshev acceleration (`algorithm.contraction`) may be in use. Only consensus,
        and a class from outside with its own update rule (`own_steps`), can have it."""
        name = self.algorithm.name
        may_use = name == "consensus" or (is_code_reference(name) and self.traits.own_steps)
        return may_use and self.algorithm.contraction > 0

    @property
    def sends_trained_part(self) -> bool:
        """Whether messages leave out the weights that `model.trained` freezes."""
        can_send_part = (
            averages_steps(self.message_fields) and self.algorithm.weighting != "quality"
        )
        return can_send_part and self.model.freezes

    @property
    def exchanges_over_rounds(self) -> bool:
        """Whether two neighbours still mix if a transfer takes longer than a round.

        They cannot in these cases, among others:
        - a robust rule has to compare models of the same round;
        - fragments of different rounds are different parts of the model;
        - a script that computes its momentum from the change of its weights would mistake the late
          exchange for a part of that change.
        """
        has_script_momentum = self.trains_script and self.traits.own_steps
        # Weighting by samples needs different weights at the two peers. But a class from outside
        # may mix a late exchange in its own method `meet`, which gives both the same weight.
        is_from_outside = is_code_reference(self.algorithm.name)
        needs_unequal_weights = is_from_outside and self.algorithm.weighting == "samples"
        is_plain = self.only_averages and not self.accelerates and not needs_unequal_weights
        return is_plain and self.gossip.fragments == 1 and not has_script_momentum

    def to_json(self) -> str:
        """Return the canonical JSON that peers receive: equal jobs give equal text.

        A setting that came after the first release is left out while it has its default, so that
        all releases give a job the same digest.
        """
        table = table_without(self, lambda entry, value: entry.since > 0 and value == entry.default)
        # With a base, `model.trained` has another default, so its value must always be written.
        if self.model.base:
            table["model"]["trained"] = self.model.trained
        return json.dumps(table, sort_keys=True, separators=(",", ":"))

    @property
    def depends_on_freezing(self) -> bool:
        """Whether `model.freezing` can make a difference. That setting is the version of the rule
        that chooses which layers are frozen.
        """
        model = self.model
        return not model.base and (model.freezes or bool(model.personal) or self.trains_script)

    def frozen_by(self, version: int) -> Job:
        """Return the job with this version of `model.freezing`. The newest version is the default,
        so only the rule of gossipd 0.1 (AS_RELEASED) changes the job.
        """
        if version != AS_RELEASED or not self.depends_on_freezing:
            return self
        return replace(self, model=replace(self.model, freezing=version))

    def prepared_by(self, version: int) -> Job:
        """The job with this version of the preparation of its data."""
        return replace(self, data=replace(self.data, preparation=version))

    @property
    def digest(self) -> str:
        """16 hex digits of the SHA-256 of the canonical JSON, for programs that tell jobs apart."""
        return hashlib.sha256(self.to_json().encode()).hexdigest()[:16]

    def is_same_training(self, other: Job) -> bool:
        """Whether one job can continue the other's training. They may differ only in settings that
        are marked `continues`, such as the name or the number of rounds."""
        own_table, other_table = (
            table_without(job, lambda entry, _: entry.continues) for job in (self, other)
        )
        return own_table == other_table

    @property
    def base(self) -> Base | None:
        """The pinned base, or None. In a job that a peer runs, a base is always pinned."""
        return Base.read(self.model.pinned) if self.model.pinned else None

    @property
    def brings_code(self) -> bool:
        """Whether the model's source code travels with the job."""
        return is_brought(self.model.name)

    def local_names(self, *, own_data: bool = False) -> tuple[str, ...]:
        """Name what this job would access on a peer's machine: code that it imports
        (`package.module:name`), paths that it reads (`folder:PATH`), and a data set's download.
        With `own_data` the peer has its own data source, and the job's is not used."""
        source = self.data.source
        may_be_code = self.model.name, self.algorithm.name, self.gossip.topology, self.robust.rule
        names = [name for name in may_be_code if is_code_reference(name) and not is_brought(name)]
        if is_local(source) and not own_data:
            names.append(source)
        if source in DOWNLOADS and self.data.download and not own_data:
            names.append(DOWNLOADS[source])
        return tuple(names)
