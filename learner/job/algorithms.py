"""The *traits* of each algorithm: what the rest of gossipd must know about it without running it.

The job's checks, the daemon's exchange and the laboratory read it; the algorithms themselves are in
`learner.algorithms`. For a user's own algorithm, the job states the traits. Free of torch.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import Any


@dataclass(frozen=True, slots=True)
class Traits:
    """The defaults describe D-PSGD: optimizer steps, then averaging the models by W,
    in any mode."""

    # It has its own update rule, and takes only the learning rate from the optimizer.
    own_steps: bool = False
    sends_gradients: bool = False  # it exchanges gradients, and takes no steps before
    sync: bool = True  # it supports sync mode
    asynchronous: bool = True  # it supports async mode
    # The sum of some state over all peers must stay constant (trackers, masses). So peers that have
    # reset this state mix only with each other.
    keeps_sum: bool = False
    pushes: bool = False  # W is column-stochastic (push-sum)
    # Peers of protocol versions 12 and 13 average with one partner in a round, which applies the
    # opposite step later.
    pairs: bool = False
    robust: bool = True  # a robust rule can replace W, because one message is averaged
    # If a transfer takes longer than a round, two neighbours may exchange models over several
    # rounds. This only suits algorithms that tolerate an additional step of the model: d2 diverges,
    # gradient tracking loses accuracy, and push-sum would need the mass too.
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
# Traits that an algorithm got after it was released. A user's class may copy that algorithm's row
# of TRAITS, while a job that was written for the class earlier does not state them.
GAINED = dict.fromkeys(
    ("consensus", "dgd", "dgd-classic", "gossip-learning", "gossip-nesterov"), ("over_rounds",)
)
# As released, for programs that import them. gossipd itself asks `learner.job.fields`.
SEND_TRAINED = ("dpsgd", "qg-dsgdm", "scaffold")
BY_FRAGMENTS = ("dpsgd", "qg-dsgdm")
RUN_AHEAD = ("dpsgd", "qg-dsgdm")

# Its steps are those of SGD with Nesterov momentum, so a script can do them with its own optimizer.
QUASI_GLOBAL = "qg-dsgdm"
# It corrects the gradients of any optimizer, and sends their mean beside the model.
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


def those(have: Callable[[Traits], bool]) -> str:
    """The names of the algorithms for which `have` is true, for messages."""
    return ", ".join(name for name, traits in TRAITS.items() if have(traits))
