"""Splits one data set into parts, one for each simulated peer, in IID and non-IID ways.

These are the splits of a job's table [partition], and of `gossipd.split`.

Rules kept here:
- each function in RULES takes the labels, int64 [n], and returns the sample indices of each part,
  in any order. Each sample is in exactly one part;
- each random generator is derived from the job's `seed` and a purpose, with SHARED in place of a
  peer's number. So all peers compute the same split;
- the caller has checked the ranges of the settings. These functions only check that the settings
  fit the data;
- all splits work without numpy, which a script may lack. `dirichlet` and `quantity` then draw other
  shares, from the same distribution.
"""

from __future__ import annotations

import heapq
import math
import random
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Protocol

import torch
from torch import Tensor

from gossipd.seeds import SHARED, generator, integer

if TYPE_CHECKING:
    import numpy
    from numpy.typing import NDArray

# A part with fewer than MINIMUM_SAMPLES could hardly fill a batch. With strong skew and many parts,
# a random draw often misses this minimum. After REDRAWS attempts, samples are moved from the
# largest parts instead.
MINIMUM_SAMPLES = 10
REDRAWS = 20


class CannotSplit(ValueError):
    """These labels cannot be split as the settings say. The message has advice."""


class Settings(Protocol):
    """The keys of a job's [partition] that these splits read.

    - `parts`: the number of parts;
    - `alpha`: the concentration of the Dirichlet distribution; smaller means more skew;
    - `gamma`: the fraction of the samples that `gamma_similarity` splits iid;
    - `shards`: the number of shards in each part.
    """

    @property
    def parts(self) -> int: ...

    @property
    def alpha(self) -> float: ...

    @property
    def gamma(self) -> float: ...

    @property
    def shards(self) -> int: ...


def iid(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """Random parts whose sizes differ by at most one."""
    return list(_shuffled(labels, seed).tensor_split(partition.parts))


def contiguous(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """Blocks of the samples in the data's order; sizes as in numpy's array_split."""
    return list(torch.arange(len(labels)).tensor_split(partition.parts))


def extreme(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """Blocks of the samples sorted by label (`extreme_niid` of ByzFL's DataDistributor)."""
    return list(_by_label(labels, torch.arange(len(labels))).tensor_split(partition.parts))


def gamma_similarity(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """⌊gamma · n⌋ random samples are split iid, the others in blocks sorted by label.

    This is ByzFL's `gamma_similarity_niid`, and the "similarity" of Karimireddy et al. 2020
    (SCAFFOLD, arXiv:1910.06378, section 7). A gamma of 1 gives `iid`, and 0 gives `extreme`. Unlike
    here, ByzFL takes the first samples for the iid portion, and the sizes of its parts may differ
    by two.
    """
    order = _shuffled(labels, seed)
    # The 1e-9 keeps a product such as 28.999999999999996 from being rounded down.
    iid_count = int(partition.gamma * len(labels) + 1e-9)
    iid_blocks = order[:iid_count].tensor_split(partition.parts)
    # Fill each part up to its final size with the next block of the other samples.
    sizes = [len(block) for block in order.tensor_split(partition.parts)]
    # Sort the indices first, so that each class stays in the data's order, as in `extreme`.
    rest = _by_label(labels, order[iid_count:].sort().values)
    lacking = [size - len(block) for size, block in zip(sizes, iid_blocks, strict=True)]
    blocks = torch.split(rest, lacking)
    return [torch.cat(both) for both in zip(iid_blocks, blocks, strict=True)]


def shards(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """Sort the samples by label, and cut them into equal shards. Each part gets `partition.shards`
    random shards.

    McMahan et al. 2017 (FedAvg, arXiv:1602.05629, section 3), there with two shards per client.
    """
    wanted = partition.parts * partition.shards
    if wanted > len(labels):
        raise CannotSplit(
            f"{len(labels)} training samples cannot be cut into {wanted} shards"
            f" ({partition.parts} parts of {partition.shards}); set partition.shards to at most"
            f" {len(labels) // partition.parts}",
        )
    pieces = _by_label(labels, torch.arange(len(labels))).tensor_split(wanted)
    order = torch.randperm(wanted, generator=generator(seed, SHARED, "shards"))
    chosen = order.reshape(partition.parts, partition.shards).tolist()
    return [torch.cat([pieces[shard] for shard in row]) for row in chosen]


def dirichlet(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """Label skew: each class is split among the parts in proportions drawn from Dir(alpha).

    Hsu et al. 2019 (arXiv:1909.06335) in the variant of Yurochkin et al. 2019 (ICML, section 4).
    Every part has at least min(MINIMUM_SAMPLES, ⌊n / parts⌋) samples.
    """
    return _dirichlet_split(samples_by_class(labels, seed), partition, seed, "dirichlet shares")


def quantity(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """Quantity skew: the parts' sizes are drawn from Dir(alpha), and their samples at random.

    Li et al. 2022 (NIID-Bench, arXiv:2102.02079, section on quantity skew). Every part has at least
    min(MINIMUM_SAMPLES, ⌊n / parts⌋) samples.
    """
    return _dirichlet_split([_shuffled(labels, seed)], partition, seed, "quantity shares")


def label_separated(labels: Tensor, partition: Settings, seed: int) -> list[Tensor]:
    """Each part gets all samples of a few consecutive classes.

    NVFlare's MNIST example (advanced/distributed_optimization/3-mnist): ten classes in four parts
    are {0, 1, 2} {3, 4, 5} {6, 7} {8, 9}.
    """
    present = torch.bincount(labels).nonzero().flatten()
    if len(present) < partition.parts:
        raise CannotSplit(
            f"{len(present)} classes are too few for {partition.parts} parts without a"
            f" common class; set partition.parts to at most {len(present)}, or use another kind,"
            ' such as "shards"',
        )
    groups = present.tensor_split(partition.parts)
    return [torch.isin(labels, group).nonzero().flatten() for group in groups]


def numpy_generator(seed: int, purpose: str) -> numpy.random.Generator:
    """Return a numpy generator that is equal at all peers. numpy is used because its Dirichlet
    sampler also works for very small concentrations, where all gamma samples underflow to zero.
    """
    import numpy

    return numpy.random.default_rng(integer(seed, SHARED, purpose))


def _shuffled(labels: Tensor, seed: int) -> Tensor:
    """Return the indices of all samples in a random order."""
    return torch.randperm(len(labels), generator=generator(seed, SHARED, "partition"))


def _by_label(labels: Tensor, indices: Tensor) -> Tensor:
    return indices[labels[indices].argsort(stable=True)]


def samples_by_class(labels: Tensor, seed: int, *, classes: int = 0) -> list[Tensor]:
    """Return the shuffled sample indices of each class. The list has at least `classes` entries; a
    class without samples has an empty tensor.
    """
    order = _shuffled(labels, seed)
    return [order[labels[order] == label] for label in range(max(int(labels.max()) + 1, classes))]


def _dirichlet_split(
    groups: list[Tensor], partition: Settings, seed: int, purpose: str
) -> list[Tensor]:
    """Split each group, which has the sample indices of one class or of the whole data set."""
    sizes = [len(samples) for samples in groups]
    minimum = min(MINIMUM_SAMPLES, sum(sizes) // partition.parts)
    draws = _draw_shares(len(groups), partition, seed, purpose)
    for _ in range(REDRAWS):
        counts = _counts_of(next(draws), sizes)
        if counts.sum(0).min() >= minimum:
            break
    return _with_minimum(split_groups(groups, counts), minimum)


def _draw_shares(groups: int, partition: Settings, seed: int, purpose: str) -> Iterator[Tensor]:
    """Yield draws from Dir(alpha), without end. Each is float64 [groups, parts]."""
    alphas = [partition.alpha] * partition.parts
    try:
        rng = numpy_generator(seed, purpose)
    except ImportError:
        plain_rng = random.Random(integer(seed, SHARED, purpose))
        while True:
            logs = [
                [_log_gamma_sample(plain_rng, alpha) for alpha in alphas] for _ in range(groups)
            ]
            yield torch.tensor(logs, dtype=torch.float64, device="cpu").softmax(1)
    while True:
        yield torch.from_numpy(rng.dirichlet(alphas, size=groups))


def _log_gamma_sample(rng: random.Random, alpha: float) -> float:
    """Return the logarithm of a sample of Gamma(alpha), which itself underflows for a small alpha.
    Gamma(alpha) is distributed as Gamma(alpha + 1) · U^(1 / alpha), for a uniform U.
    """
    return math.log(rng.gammavariate(alpha + 1, 1)) + math.log(1 - rng.random()) / alpha


def _counts_of(shares: Tensor, sizes: list[int]) -> Tensor:
    """int64 [groups, parts]: the number of samples of each group in each part."""
    totals = torch.tensor(sizes, device="cpu")[:, None]
    # Cut each group at its cumulative shares, rounded to whole samples. The counts are the
    # distances between the cuts, so they add up to the group's size.
    cuts = (shares.cumsum(1)[:, :-1] * totals).round().long().minimum(totals)
    return torch.cat([torch.zeros_like(totals), cuts, totals], dim=1).diff(dim=1)


def split_groups(groups: list[Tensor], counts: Tensor | NDArray[numpy.int64]) -> list[Tensor]:
    """Build the parts by taking `counts[g, p]` samples of group g for part p. Samples beyond the
    sum of a group's row are left out.
    """
    parts: list[list[Tensor]] = [[] for _ in range(counts.shape[1])]
    for samples, row in zip(groups, counts, strict=True):
        pieces = torch.split(samples[: int(row.sum())], row.tolist())
        for part, piece in zip(parts, pieces, strict=True):
            part.append(piece)
    return [torch.cat(part) for part in parts]


def _with_minimum(parts: list[Tensor], minimum: int) -> list[Tensor]:
    """Move samples from the largest parts until every part has the minimum."""
    # A max-heap of the parts by size, so the sizes in it are negated. A part that is filled up
    # keeps its old entry. That is harmless, because only parts above the minimum come to the top.
    largest = [(-len(part), index) for index, part in enumerate(parts)]
    heapq.heapify(largest)
    for index in range(len(parts)):
        while (missing := minimum - len(parts[index])) > 0:
            negated_size, source = heapq.heappop(largest)
            spare = -negated_size - minimum
            moved = min(missing, spare)
            parts[index] = torch.cat([parts[index], parts[source][:moved]])
            parts[source] = parts[source][moved:]
            heapq.heappush(largest, (negated_size + moved, source))
    return parts


RULES: dict[str, Callable[[Tensor, Settings, int], list[Tensor]]] = {
    "iid": iid,
    "dirichlet": dirichlet,
    "contiguous": contiguous,
    "gamma-similarity": gamma_similarity,
    "extreme": extreme,
    "shards": shards,
    "quantity": quantity,
    "label-separated": label_separated,
}
