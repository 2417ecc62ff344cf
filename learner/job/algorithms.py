"""Lists each algorithm's traits: what the rest of gossipd must know without running it.

The job's checks, the daemon's exchange of models and the laboratory read this table. The algorithms
themselves are in `learner.algorithms`. For a user's own algorithm, the job states the traits. W is
the mixing matrix.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import Any

from learner.job.fields import FIELDS, has_gradients


@dataclass(frozen=True, slots=True)
class Traits:
    """The properties of an algorithm. The defaults describe D-PSGD: optimizer steps, and then
    averaging the models by W, in sync or async mode.
    """

    # Whether the algorithm has its own update rule, and takes only the learning rate from the
    # optimizer.
    own_steps: bool = False
    sends_gradients: bool = False  # whether it exchanges gradients, and takes no steps before
    sync: bool = True  # whether it supports sync mode
    asynchronous: bool = True  # whether it supports async mode
    # Whether the sum of some state over all peers must stay constant, such as gradient trackers or
    # push-sum's masses. Peers that have reset this state then average only with each other.
    keeps_sum: bool = False
    pushes: bool = False  # whether W is column-stochastic (push-sum)
    # Whether peers of protocol versions 12 and 13 average with one partner in a round, which
    # applies the opposite step later.
    pairs: bool = False
    robust: bool = True  # whether a robust rule can replace W
    # Whether two neighbours may exchange models over several rounds, if a transfer takes longer
    # than a round. This only suits algorithms that tolerate an additional step of the model: d2
    # diverges, gradient tracking loses accuracy, and push-sum would need the mass too.
    over_rounds: bool = False


TRACKING = Traits(own_steps=True, asynchronous=False, keeps_sum=True, robust=False)
TRAITS = {
    "consensus": Traits(own_steps=True, over_rounds=True),
    "dgd": Traits(own_steps=True, over_rounds=True),
    "dgd-classic": Traits(own_steps=True, over_rounds=True),
    "dpsgd": Traits(over_rounds=True),
    "ad-psgd": Traits(sync=False, pairs=True, robust=False),
    "qg-dsgdm": Traits(own_steps=True, over_rounds=True),
    "d2": TRACKING,
    "exact-diffusion": Traits(asynchronous=False, keeps_sum=True, robust=False),
    "gt": TRACKING,
    "gt-atc": TRACKING,
    "gtadam": TRACKING,
    "gt-nsgdm": TRACKING,
    "sgp": Traits(asynchronous=False, keeps_sum=True, pushes=True, robust=False),
    "gossip-learning": Traits(robust=False, over_rounds=True),  # it computes its own weights
    "gradient-gossip": Traits(sends_gradients=True),
    "gossip-nesterov": Traits(over_rounds=True),
    "noloco": Traits(),
    "scaffold": Traits(asynchronous=False, robust=False, over_rounds=True),
}
ALGORITHMS = tuple(TRAITS)
# Raise an algorithm's revision with each change of its results, in whichever file. Stored runs name
# their revision, and results of different revisions are never pooled.
REVISIONS = dict.fromkeys(ALGORITHMS, 1) | {
    "scaffold": 4,  # each release from 0.5.0 to 0.8.0 has another update
}
# Follows the revision of a run whose BatchNorm has trained with the statistics of all peers.
JOINT_STATISTICS = " with joint BatchNorm"
UNKNOWN_REVISION = "unknown"  # of the runs that releases before 0.8.0 have stored
# Traits that an algorithm got after it was released. A user's class may inherit them, although an
# older job for that class does not state them. `learner.algorithms` accepts that difference.
GAINED = dict.fromkeys(
    ("consensus", "dgd", "dgd-classic", "gossip-learning", "gossip-nesterov"), ("over_rounds",)
)

# This algorithm's steps are SGD with Nesterov momentum, so a script's own optimizer can take them.
QUASI_GLOBAL = "qg-dsgdm"
# This algorithm corrects the gradients of any optimizer, and sends their mean beside the model.
SCAFFOLD = "scaffold"


def can_use_script(traits: Traits) -> bool:
    """Whether a training script can do the algorithm's local work: optimizer steps."""
    return not (traits.own_steps or traits.sends_gradients)


def traits_of(name: str, stated: Mapping[str, Any]) -> Traits:
    """Return an algorithm's traits: from the table, or for a user's algorithm from the `stated`
    ones. Unknown keys are ignored, because the job may not be checked yet."""
    if name in TRAITS:
        return TRAITS[name]
    known = {field.name for field in fields(Traits)}
    return Traits(**{key: stated[key] for key in known & stated.keys()})


def sends_gradients(name: str, stated: Mapping[str, Any]) -> bool:
    """Whether an algorithm's messages have gradients, or trackers of them. The arguments are as in
    `traits_of`."""
    return has_gradients(FIELDS.get(name, ())) or traits_of(name, stated).sends_gradients


def settled_revision(name: str, stored: str) -> str:
    """Return a stored run's revision of the algorithm `name`. An unknown one can only be the first
    if that algorithm has never had another.
    """
    return "1" if stored == UNKNOWN_REVISION and REVISIONS.get(name) == 1 else stored


def those(have: Callable[[Traits], bool]) -> str:
    """Join the names of the algorithms whose traits pass the test `have`, for use in messages."""
    return ", ".join(name for name, traits in TRAITS.items() if have(traits))
