"""Frozen weights are never sent, so peers compare hashes of them.

Rules kept here:
- every value counts. Tensors of one precision are equal if all their bits are; tensors of two
  precisions if they are equal as bfloat16, so that each owner may choose between that and float32;
- a tensor is read in chunks, on any device: no copy of it is made;
- only `mark` needs torch. The daemon compares marks and names the difference.
"""

from __future__ import annotations

import ctypes
import hashlib
import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import torch

# Among the facts on a model: the marks, and the samples of a script that earlier releases compare.
FACT, SAMPLES = "frozen values", "frozen weights"
CHUNK = 1 << 18
DIGITS = 16
# Relative to a tensor's norm: ten times the last bit of float32.
ROUNDING = 1e-6
MAX_NAME = 80
EXACT_ENOUGH = ("float32", "float64")  # for the last bits to be told from another model
OF_SEEDS = ("int32", "int64", "uint32")  # Keras keeps dropout's random state as a frozen parameter


@dataclass(frozen=True, slots=True)
class Mark:
    """One tensor: the hashes of its bits and of its values as bfloat16. `norm` and `shadow`, its
    product with fixed random signs, only tell how far two different tensors are apart."""

    name: str
    precision: str
    exact: str
    coarse: str
    norm: float
    shadow: float

    @classmethod
    def read(cls, word: str) -> Mark:
        """The inverse of `word`. Raises ValueError."""
        name, precision, exact, coarse, norm, shadow = word.rsplit(" ", 5)
        return cls(name, precision, exact, coarse, float(norm), float(shadow))

    @property
    def word(self) -> str:
        """The mark as it is sent."""
        hashes = f"{self.precision} {self.exact} {self.coarse}"
        return f"{self.name} {hashes} {self.norm:.9g} {self.shadow:.9g}"

    def equals(self, other: Mark) -> bool:
        """Whether the values are the same, as far as both precisions tell."""
        if self.precision == other.precision:
            return self.exact == other.exact
        return self.coarse == other.coarse

    def is_near(self, other: Mark) -> bool:
        """Whether the values differ by no more than rounding errors of float32."""
        apart = max(abs(self.norm - other.norm), abs(self.shadow - other.shadow))
        return self.equals(other) or apart < ROUNDING * self.norm


def mark(name: str, tensor: torch.Tensor) -> str:
    """The `Mark.word` of a tensor of any type."""
    import torch

    precision, flat = str(tensor.dtype).removeprefix("torch."), _values(tensor.detach())
    # Everything else is exact in bfloat16, or is compared as it is.
    is_rounded = flat.dtype in (torch.float64, torch.float32, torch.float16) or (
        flat.is_floating_point() and flat.element_size() == 1
    )
    exact, coarse, squares, shadow = hashlib.sha256(), hashlib.sha256(), 0.0, 0.0
    for start in range(0, len(flat), CHUNK):
        part = flat[start : start + CHUNK]
        chunk = torch.empty(len(part), dtype=part.dtype, device="cpu").copy_(part)
        exact.update(memory_of(chunk))
        if is_rounded:
            rounded = chunk.bfloat16()
            coarse.update(memory_of(rounded))
        if precision in EXACT_ENOUGH:
            wide = chunk.double()
            squares += float(wide @ wide)
            shadow += float(wide @ _signs()[: len(wide)])
    hashes = (one.hexdigest()[:DIGITS] for one in (exact, coarse if is_rounded else exact))
    return Mark(name, precision, next(hashes), next(hashes), math.sqrt(squares), shadow).word


def _values(tensor: torch.Tensor) -> torch.Tensor:
    """The values of a tensor in a row."""
    import torch

    if tensor.layout != torch.strided:
        tensor = tensor.to_sparse(layout=torch.sparse_coo).coalesce().values()
    if tensor.is_quantized:
        tensor = tensor.int_repr()
    if str(tensor.dtype).endswith("_x2"):  # two values in a byte, which torch cannot convert
        tensor = tensor.view(torch.uint8)
    return tensor.flatten()


def memory_of(chunk: torch.Tensor) -> memoryview:
    """The bytes of a contiguous tensor on the CPU, while it lives. A script may have no numpy."""
    return memoryview((ctypes.c_char * chunk.nbytes).from_address(chunk.data_ptr()))


@cache
def _signs() -> torch.Tensor:
    """+1 and -1, float64 [CHUNK]: the same with every processor and version of torch."""
    import torch

    drawn = bytearray(hashlib.shake_128(b"gossipd").digest(CHUNK))
    return (torch.frombuffer(drawn, dtype=torch.uint8) & 1).double() * 2 - 1


def digest(words: Sequence[str]) -> str:
    """The marks of a model in 50 characters, for `agree`; '' if there are none. Raises
    ValueError."""
    marks = [Mark.read(word) for word in words]
    columns = zip(*((one.precision, one.exact, one.coarse) for one in marks), strict=True)
    hashes = (hashlib.sha256(" ".join(column).encode()).hexdigest() for column in columns)
    return ":".join(one[:DIGITS] for one in hashes)


def agree(one: str, other: str) -> bool:
    """Whether two `digest`s are of equal weights. '' is unknown: earlier releases have none."""
    if not one or not other:
        return True
    mine, theirs = one.split(":"), other.split(":")
    return mine == theirs or (mine[0] != theirs[0] and mine[2:] == theirs[2:])


def are_near(here: Sequence[str], there: Sequence[str]) -> bool:
    """Whether the marks of one model, taken twice, differ by no more than rounding errors."""
    return all(Mark.read(a).is_near(Mark.read(b)) for a, b in zip(here, there, strict=True))


def difference(here: Sequence[str], there: Sequence[str], where: str) -> str:
    """Which frozen tensors differ from those at `where` ('at anna'), and why; '' if none does.
    Raises ValueError for words that are no marks."""
    mine, theirs = ({one.name: one for one in map(Mark.read, words)} for words in (here, there))
    for names, place in ((mine.keys() - theirs, "here"), (theirs.keys() - mine, where)):
        if names:
            return f"{min(names)[:MAX_NAME]} is a frozen tensor only {place}"
    pairs = [(one, theirs[name]) for name, one in mine.items() if not one.equals(theirs[name])]
    if not pairs:
        return ""
    # A tensor of the same precision is the better witness: no rounding explains its difference.
    a, b = min(pairs, key=lambda pair: (pair[0].precision != pair[1].precision, _near(pair)))
    tensor = f"the frozen tensor {a.name[:MAX_NAME]}"
    count = f"({len(pairs)} of {len(mine)} frozen tensors differ)"
    if a.precision != b.precision:
        return (
            f"{tensor} is {a.precision[:20]} here and {b.precision[:20]} {where}, with other values"
            f" {count}: load the same weights in the same precision"
        )
    if all(map(_near, pairs)):
        return (
            f"{tensor} differs only in its last bits from that {where} {count}, as weights do that"
            " other processors have computed or drawn from a seed: save them once, and load that"
            " file at every peer"
        )
    remedy = "load the same weights"
    if a.precision in OF_SEEDS:
        ending = re.split("[./]", a.name)[-1][:MAX_NAME]
        remedy = f'if it is a seed, attach with personal=["*{ending}"] at all peers, else {remedy}'
    return f"{tensor} has other values here than {where} {count}: {remedy}"


def _near(pair: tuple[Mark, Mark]) -> bool:
    return pair[0].is_near(pair[1])
