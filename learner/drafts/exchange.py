"""How the owners of a drafted job exchange their models: with whom, how often, in which format.

The first row that fits counts; `python -m benchmarks.drafts` compares these ways.

| model | owners | partners in a round | wire | rounds |
|---|---|---|---|---|
| up to LARGE_BYTES | up to MOST_COMPLETE | all | fp32 | 100 |
| up to LARGE_BYTES | more | six | fp32 | 100 |
| larger | up to FEW_OWNERS | all | int8 | 100 |
| larger | up to MOST_COMPLETE | one | int8 | 500, of a fifth of the steps |
| larger | more | six | int8 | 100 |

With secure aggregation all are partners, and a larger model is sent as bf16.

The draft names the format. "auto" would depend on the lines' speed when the job is submitted, so
the same file could be another training the next time.
"""

from __future__ import annotations

from dataclasses import dataclass

from gossipd.inputs.columns import Columns, continuous, width
from gossipd.inputs.networks import count_weights
from gossipd.inputs.table_network import bends_of
from learner.job.settings import Training

LARGE_BYTES = 10**6  # of a model in float32
# In a sparse graph, large sites would agree only through small ones.
MOST_COMPLETE = 32  # owners
# One partner is as accurate as all only in rounds that are so many times shorter. That saves bytes
# if an owner has more partners than this.
SHORTER = 5
FEW_OWNERS = SHORTER + 1

ALL = 'topology = "complete"  # each owner averages with all others; for many owners: "expander"\n'
ONE = """\
topology = "base-k"  # partners take turns; in short rounds as accurate as "complete"
degree = 1  # partners in a round; [robust] needs more: topology = "complete"
"""
INT8 = 'wire = "int8"  # the model has {megabytes:.1f} MB: a quarter of the bytes of fp32\n'
BF16 = 'wire = "bf16"  # the model has {megabytes:.1f} MB: half the bytes of fp32\n'


@dataclass(frozen=True, slots=True)
class Exchange:
    """The section [gossip], '' for its defaults; the rounds, and the least steps of one."""

    section: str
    rounds: int = Training().rounds
    local_steps: int = Training().local_steps


def exchange_for(weights: int, owners: int) -> Exchange:
    """For a model that sends so many weights."""
    is_large, usual = 4 * weights > LARGE_BYTES, Training()
    wire = INT8.format(megabytes=4 * weights / 1e6) * is_large
    if is_large and FEW_OWNERS < owners <= MOST_COMPLETE:
        section = f"[gossip]\n{ONE}{wire}\n"
        return Exchange(section, usual.rounds * SHORTER, usual.local_steps // SHORTER)
    lines = ALL * (owners <= MOST_COMPLETE) + wire
    return Exchange(f"[gossip]\n{lines}\n" if lines else "")


def masked_exchange(weights: int) -> Exchange:
    """The same for a job with secure aggregation."""
    wire = BF16.format(megabytes=4 * weights / 1e6)
    return Exchange(f"[gossip]\n{wire}\n" if 4 * weights > LARGE_BYTES else "")


def weights_for_table(network: str, columns: Columns, outputs: int) -> int:
    """The weights of the built-in `network` for these columns."""
    numbers = len(continuous(columns)) if network == "table" else 0
    features = width(columns) + numbers * sum(bends_of(numbers))
    return count_weights(network, (features,), outputs, {})
