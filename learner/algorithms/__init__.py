"""The training algorithms, and `build`, which makes a job's algorithm from its name.

Start reading at `base`, which defines the interface. docs/programming/algorithms.md compares the
algorithms, and `learner.job.algorithms` lists their traits. A job may also name a user's class.

An algorithm's *memory* is a dictionary of the tensors that it keeps between calls, such as a
momentum. `settings` is the whole job. *Averaged buffers* are tensors such as BatchNorm statistics,
which are mixed but not trained. A `Vector` is a tensor, or computes each piece on demand, which
saves memory.

In the formulas, x is the model, g its gradient, and η the learning rate; ⁺ marks the next round's
value. W is the mixing matrix, so Wx is each peer's weighted average with its partners. In shapes, n
is the number of stacked peers, d the length of a model, and m the length of a message.
"""

from __future__ import annotations

from dataclasses import asdict, replace

from gossipd.messages import Message
from learner.algorithms.averaging import ADPSGD, DGD, DPSGD, ClassicDGD, Consensus, GradientGossip
from learner.algorithms.base import Algorithm
from learner.algorithms.momentum import DSquared, ExactDiffusion, QGDSGDm
from learner.algorithms.outer import GossipNesterov, NoLoCo
from learner.algorithms.push_sum import AgeMerging, StochasticGradientPush
from learner.algorithms.round import Round
from learner.algorithms.scaffold import Scaffold, ScaffoldRound
from learner.algorithms.tracking import AdaptThenCombine, GradientTracking, GTAdam, GTNSGDm
from learner.errors import LearnerError
from learner.job import settings as job
from learner.job.algorithms import GAINED, QUASI_GLOBAL, TRAITS, Traits
from learner.job.references import call, load
from learner.training.local_training import LocalTraining

ALGORITHMS: dict[str, type[Algorithm]] = {
    "consensus": Consensus,
    "dgd": DGD,
    "dgd-classic": ClassicDGD,
    "dpsgd": DPSGD,
    "ad-psgd": ADPSGD,
    "qg-dsgdm": QGDSGDm,
    "d2": DSquared,
    "exact-diffusion": ExactDiffusion,
    "gt": GradientTracking,
    "gt-atc": AdaptThenCombine,
    "gtadam": GTAdam,
    "gt-nsgdm": GTNSGDm,
    "sgp": StochasticGradientPush,
    "gossip-learning": AgeMerging,
    "gradient-gossip": GradientGossip,
    "gossip-nesterov": GossipNesterov,
    "noloco": NoLoCo,
    "scaffold": Scaffold,
}
assert ALGORITHMS.keys() == TRAITS.keys()


def build(trainer: LocalTraining, settings: job.Job) -> Algorithm:
    """Build the job's algorithm for a trainer's models. Raises LearnerError (job) if a user's class
    cannot be loaded, or has other traits than the job states."""
    name = settings.algorithm.name
    if settings.trains_script and name == QUASI_GLOBAL:
        # A script replaces its optimizer's momentum itself, so only the averaging is left to do.
        name = "dpsgd"
    if name in ALGORITHMS:
        return ALGORITHMS[name](trainer, settings)
    # Any other name refers to a user's class, as in `package.module:Class`.
    _check(load(name, kind="job"), settings)
    algorithm: Algorithm = call(name, settings.algorithm.options, trainer, settings)
    return algorithm


def round_of(algorithm: Algorithm) -> Round:
    """Return the object that runs an algorithm's rounds. A user's subclass of `Scaffold` gets the
    plain `Round`, because only that calls the methods that the subclass may have overridden.
    """
    return ScaffoldRound(algorithm) if type(algorithm) is Scaffold else Round(algorithm)


def _check(loaded: object, settings: job.Job) -> None:
    """Check that a user's class is an `Algorithm` with the traits that the job states."""
    name = settings.algorithm.name
    if not (isinstance(loaded, type) and issubclass(loaded, Algorithm)):
        raise LearnerError(
            "job", f"{name} must be a class derived from learner.algorithms.base.Algorithm, not"
            f" {loaded!r:.80}",
        )  # fmt: skip
    # The traits are written twice: in the class, and in the job, whose checks do not import the
    # class. A class without the attribute `traits` is taken to have those of the job.
    class_traits = getattr(loaded, "traits", settings.traits)
    # Some built-in algorithms have gained traits after their release (GAINED). A user's class
    # inherits these, but an older job does not state them. Such a difference is accepted.
    ignored_traits = {
        trait: False
        for built_in, gained in GAINED.items()
        if issubclass(loaded, ALGORITHMS[built_in]) or class_traits is TRAITS[built_in]
        for trait in gained
        if not getattr(settings.traits, trait)
    }
    if replace(class_traits, **ignored_traits) != settings.traits:
        # Tell the user what to write into the job: each trait that differs from its default.
        default_traits = asdict(Traits())
        toml_entries = [
            f"{trait} = {str(value).lower()}"
            for trait, value in asdict(class_traits).items()
            if value != default_traits[trait]
        ]
        raise LearnerError(
            "job",
            Message(
                f"{name} has other traits than the job states",
                f"write algorithm.traits = {{{', '.join(toml_entries)}}}",
            ),
        )
