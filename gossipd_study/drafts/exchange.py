"""How the owners of a drafted job exchange their models: with whom, how often, in which format.

The first row that fits counts; `python -m benchmarks.drafts` compares these ways.

| model | owners | partners in a round | format (`wire`) | rounds |
|---|---|---|---|---|
| up to LARGE_BYTES | up to MAX_COMPLETE_OWNERS | all | fp32 | 100 |
| up to LARGE_BYTES | more | six | fp32 | 100 |
| larger | up to FEW_OWNERS | all | int8 | 100 |
| larger | up to MAX_COMPLETE_OWNERS | one | int8 | 500, of a fifth of the steps |
| larger | more | six | int8 | 100 |

With secure aggregation all are partners, and a larger model is sent as bf16.

The draft names the format. "auto" would depend on the network's speed when the job is submitted, so
the same file could train differently the next time.
"""

from __future__ import annotations

from dataclasses import dataclass

from gossipd.inputs.columns import Columns, continuous, width
from gossipd.inputs.networks import count_weights
from gossipd.inputs.table_network import bends_of
from learner.job.settings import Training

LARGE_BYTES = 10**6  # of a model in float32
# Up to so many owners, avoid a fixed sparse graph: in it, large sites might be connected only
# through small ones.
MAX_COMPLETE_OWNERS = 32
# One partner per round is as accurate as all partners only with 5 times as many, shorter rounds.
# So it saves bytes only if an owner would otherwise have more than 5 partners.
ROUND_SHORTENING = 5
FEW_OWNERS = ROUND_SHORTENING + 1

ALL_PARTNERS_LINE = (
    'topology = "complete"  # each owner averages with all others; for many owners: "expander"\n'
)
ONE_PARTNER_LINES = """\
topology = "base-k"  # partners take turns; in short rounds as accurate as "complete"
degree = 1  # partners in a round; [robust] needs more: topology = "complete"
"""
BYTES_PER_WEIGHT = 4


@dataclass(frozen=True, slots=True)
class Exchange:
    """A way to exchange models, and the rounds that suit it."""

    section: str  # the TOML of [gossip]; '' if its defaults will do
    rounds: int = Training().rounds
    local_steps: int = Training().local_steps  # of a round, at least


def exchange_for(weight_count: int, owners: int) -> Exchange:
    """Choose partners and format for a job without secure aggregation, as the table above says."""
    size_bytes = BYTES_PER_WEIGHT * weight_count
    # Without a line, the job gets the default topology, which has six partners.
    topology = ALL_PARTNERS_LINE if owners <= MAX_COMPLETE_OWNERS else ""
    if size_bytes <= LARGE_BYTES:
        return Exchange(_gossip_section(topology))
    wire = (
        f'wire = "int8"  # the model has {size_bytes / 1e6:.1f} MB: a quarter of the bytes of'
        " fp32\n"
    )
    if FEW_OWNERS < owners <= MAX_COMPLETE_OWNERS:
        defaults = Training()
        return Exchange(
            _gossip_section(ONE_PARTNER_LINES + wire),
            rounds=defaults.rounds * ROUND_SHORTENING,
            local_steps=defaults.local_steps // ROUND_SHORTENING,
        )
    return Exchange(_gossip_section(topology + wire))


def masked_exchange(weight_count: int) -> Exchange:
    """Choose the format for a job with secure aggregation."""
    size_bytes = BYTES_PER_WEIGHT * weight_count
    if size_bytes <= LARGE_BYTES:
        return Exchange(section="")
    wire = f'wire = "bf16"  # the model has {size_bytes / 1e6:.1f} MB: half the bytes of fp32\n'
    return Exchange(_gossip_section(wire))


def _gossip_section(lines: str) -> str:
    return f"[gossip]\n{lines}\n" if lines else ""


def weights_for_table(network: str, columns: Columns, outputs: int) -> int:
    """Count the weights of a built-in `network` that reads these columns."""
    features = width(columns)
    if network == "table":  # it adds piecewise linear functions (bends) of each measurement
        measurements = len(continuous(columns))
        bends_per_measurement = sum(bends_of(measurements))
        features += measurements * bends_per_measurement
    return count_weights(network, (features,), outputs, {})
