"""Hashes a model's frozen weights, which are never sent, and explains how two peers' differ.

A script hashes each frozen tensor with `hash_tensor`. Peers send each other only the short `digest`
of all these hashes, and compare it with `agree`. `difference` needs both complete lists.

Rules kept here:
- every value is hashed. Two tensors of the same dtype are equal if all their bits are equal.
  Tensors of different dtypes are compared as bfloat16, so that each owner may choose between
  bfloat16 and float32;
- a tensor is read in chunks, on any device. Only a subclass that keeps its values in other tensors,
  such as a quantized weight, is first copied as a whole, by `comparable`;
- only `hash_tensor` needs torch. The daemon compares the hashes and names the difference.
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

from gossipd.script.subclasses import comparable

if TYPE_CHECKING:
    import torch

# The names of two properties. The first has this module's hashes. The second has hashes of only a
# few values of the tensors, which older checkpoints have too.
HASHES_PROPERTY = "frozen values"
SAMPLES_PROPERTY = "frozen weights"
# The number of values that are read at a time.
CHUNK = 1 << 18
# The number of hexadecimal digits that are kept of a hash.
DIGITS = 16
# As a fraction of a tensor's norm: about ten times the precision of float32.
MAX_ROUNDING_ERROR = 1e-6
MAX_NAME_LENGTH = 80  # in messages; a name may come from another peer
PRECISE_DTYPES = ("float32", "float64")
# A frozen tensor of these dtypes may be a random seed, as Keras keeps one for dropout.
SEED_DTYPES = ("int32", "int64", "uint32")


@dataclass(frozen=True, slots=True)
class TensorHash:
    """The hashes of one tensor.

    - `name`: the tensor's name in the model;
    - `precision`: its dtype, such as "float32";
    - `exact`: the hash of its bits;
    - `bf16`: the hash of its values after rounding to bfloat16;
    - `norm`: its Euclidean norm;
    - `projection`: its dot product with a fixed vector of random signs.

    Hashes cannot tell a rounding error from other weights. `norm` and `projection` can, because
    they change little if the values change little. They are 0 unless the dtype is in
    PRECISE_DTYPES.
    """

    name: str
    precision: str
    exact: str
    bf16: str
    norm: float
    projection: float

    @classmethod
    def parse(cls, text: str) -> TensorHash:
        """The inverse of `text`. Raises ValueError."""
        name, precision, exact, bf16, norm, projection = text.rsplit(" ", 5)
        return cls(name, precision, exact, bf16, float(norm), float(projection))

    @property
    def text(self) -> str:
        """The form in which peers send it."""
        hashes = f"{self.precision} {self.exact} {self.bf16}"
        return f"{self.name} {hashes} {self.norm:.9g} {self.projection:.9g}"

    def equals(self, other: TensorHash) -> bool:
        """Whether the values are the same, as far as both precisions tell."""
        if self.precision == other.precision:
            return self.exact == other.exact
        return self.bf16 == other.bf16

    def is_near(self, other: TensorHash) -> bool:
        """Whether the values are equal, or differ only by rounding errors of float32. For dtypes
        without a norm, the limit is 0, so only equal values are near.
        """
        distance = max(abs(self.norm - other.norm), abs(self.projection - other.projection))
        return self.equals(other) or distance < MAX_ROUNDING_ERROR * self.norm


def hash_tensor(name: str, tensor: torch.Tensor) -> str:
    """Return the `TensorHash.text` of a tensor of any dtype."""
    import torch

    precision = str(tensor.dtype).removeprefix("torch.")
    flat = _flat_values(comparable(tensor))
    # For bfloat16 itself and for integers, the exact hash serves as the `bf16` hash too.
    is_rounded = flat.dtype in (torch.float64, torch.float32, torch.float16) or (
        flat.is_floating_point() and flat.element_size() == 1
    )
    exact = hashlib.sha256()
    bf16 = hashlib.sha256()
    squares = 0.0
    projection = 0.0
    for start in range(0, len(flat), CHUNK):
        part = flat[start : start + CHUNK]
        chunk = torch.empty(len(part), dtype=part.dtype, device="cpu").copy_(part)
        exact.update(memory_of(chunk))
        if is_rounded:
            rounded = chunk.bfloat16()
            bf16.update(memory_of(rounded))
        if precision in PRECISE_DTYPES:
            doubles = chunk.double()
            squares += float(doubles @ doubles)
            projection += float(doubles @ _signs()[: len(doubles)])
    exact_hash = exact.hexdigest()[:DIGITS]
    bf16_hash = bf16.hexdigest()[:DIGITS] if is_rounded else exact_hash
    return TensorHash(name, precision, exact_hash, bf16_hash, math.sqrt(squares), projection).text


def _flat_values(tensor: torch.Tensor) -> torch.Tensor:
    """Return the values of a dense, sparse or quantized tensor as a vector."""
    import torch

    if tensor.layout != torch.strided:
        tensor = tensor.to_sparse(layout=torch.sparse_coo).coalesce().values()
    if tensor.is_quantized:
        tensor = tensor.int_repr()
    if str(tensor.dtype).endswith("_x2"):  # two values in a byte, which torch cannot convert
        tensor = tensor.view(torch.uint8)
    return tensor.flatten()


def memory_of(chunk: torch.Tensor) -> memoryview:
    """View the bytes of a contiguous CPU tensor, which must stay alive. Needs no numpy."""
    return memoryview((ctypes.c_char * chunk.nbytes).from_address(chunk.data_ptr()))


@cache
def _signs() -> torch.Tensor:
    """+1 and -1, float64 [CHUNK]: the same with every processor and version of torch."""
    import torch

    random_bytes = bytearray(hashlib.shake_128(b"gossipd").digest(CHUNK))
    return (torch.frombuffer(random_bytes, dtype=torch.uint8) & 1).double() * 2 - 1


def digest(texts: Sequence[str]) -> str:
    """Reduce the results of `hash_tensor` for a model to three hashes, joined by colons: one of all
    dtypes, one of all exact hashes, and one of all bf16 hashes. The result has 50 characters, or is
    '' without tensors. Raises ValueError for a malformed text.
    """
    tensors = [TensorHash.parse(text) for text in texts]
    rows = [(tensor.precision, tensor.exact, tensor.bf16) for tensor in tensors]
    columns = [" ".join(column) for column in zip(*rows, strict=True)]
    return ":".join(hashlib.sha256(column.encode()).hexdigest()[:DIGITS] for column in columns)


def agree(first: str, second: str) -> bool:
    """Check whether two results of `digest` describe equal weights. An empty digest agrees with
    every digest, because the runs of earlier releases have none.
    """
    if not first or not second or first == second:
        return True
    first_dtypes, *first_hashes = first.split(":")
    second_dtypes, *second_hashes = second.split(":")
    dtypes_differ = first_dtypes != second_dtypes
    bf16_hashes_match = first_hashes[1:] == second_hashes[1:]
    return dtypes_differ and bf16_hashes_match


def are_near(here: Sequence[str], there: Sequence[str]) -> bool:
    """Check whether two lists of hashes of one model differ only by rounding errors."""
    return all(
        TensorHash.parse(a).is_near(TensorHash.parse(b)) for a, b in zip(here, there, strict=True)
    )


def difference(here: Sequence[str], there: Sequence[str], where: str) -> str:
    """Explain how this peer's frozen tensors differ from another peer's; '' if they are equal.

    `here` and `there` are the two peers' hashes, and `where` names the other peer, as in 'at anna'.
    Raises ValueError for a malformed hash.
    """
    own = {tensor.name: tensor for tensor in map(TensorHash.parse, here)}
    other = {tensor.name: tensor for tensor in map(TensorHash.parse, there)}
    for names, place in ((own.keys() - other, "here"), (other.keys() - own, where)):
        if names:
            return f"{min(names)[:MAX_NAME_LENGTH]} is a frozen tensor only {place}"
    pairs = [(own[name], other[name]) for name in own if not own[name].equals(other[name])]
    if not pairs:
        return ""
    # Prefer to name a tensor whose difference neither the dtype nor rounding explains: `min` puts
    # False first.
    a, b = min(pairs, key=lambda pair: (pair[0].precision != pair[1].precision, _is_near(pair)))
    tensor = f"the frozen tensor {a.name[:MAX_NAME_LENGTH]}"
    count = f"({len(pairs)} of {len(own)} frozen tensors differ)"
    if a.precision != b.precision:
        return (
            f"{tensor} is {a.precision[:20]} here and {b.precision[:20]} {where}, with other values"
            f" {count}: load the same weights in the same precision"
        )
    if all(map(_is_near, pairs)):
        return (
            f"{tensor} differs only in its last bits from that {where} {count}, as weights do that"
            " other processors have computed or drawn from a seed: save them once, and load that"
            " file at every peer"
        )
    remedy = "load the same weights"
    if a.precision in SEED_DTYPES:
        ending = re.split("[./]", a.name)[-1][:MAX_NAME_LENGTH]
        remedy = f'if it is a seed, attach with personal=["*{ending}"] at all peers, else {remedy}'
    return f"{tensor} has other values here than {where} {count}: {remedy}"


def _is_near(pair: tuple[TensorHash, TensorHash]) -> bool:
    return pair[0].is_near(pair[1])
