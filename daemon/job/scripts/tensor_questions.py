"""Words the blinded questions and answers by which two members compare tensors. Without I/O.

`daemon.job.scripts.blinding` has the method. It can only test for equality, but rounding errors and
another precision should be no difference. So a tensor has two *forms*, and two tensors are the same
if they are equal in either:
- the hash of its values in bfloat16. It suits small tensors, whose values seldom lie at a border
  between two such numbers;
- its rounded norm and projection, which suit large ones.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence

from daemon.job.scripts.blinding import Blinder
from gossipd.script.model.frozen import TensorHash

Forms = dict[str, tuple[str, str]]
"""By a tensor's name: its two forms, or their blinded points."""


def forms_of(hashes: Iterable[TensorHash]) -> Forms:
    """Return the forms of tensors. Those with the same name count as one."""
    forms: Forms = {}
    for tensor in hashes:
        rounded = tensor.bf16  # for the dtypes without a norm
        if tensor.norm:
            # Adding 0.0 turns -0.0 into 0.0.
            rounded = f"{tensor.norm:.3e} {round(tensor.projection / tensor.norm, 4) + 0.0}"
        earlier_hashes, earlier_rounded = forms.get(tensor.name, ("", ""))
        forms[tensor.name] = (f"{earlier_hashes} {tensor.bf16}", f"{earlier_rounded} {rounded}")
    return forms


def blinded(blinder: Blinder, forms: Forms) -> Forms:
    """Return the points that may leave this peer."""
    return {
        name: (blinder.blind(f"0 {name}", first), blinder.blind(f"1 {name}", second))
        for name, (first, second) in forms.items()
    }


def question_id(question: Forms) -> str:
    """Return the short text under which a question is answered."""
    return hashlib.sha256(json.dumps(question, sort_keys=True).encode()).hexdigest()[:16]


def tags(blinder: Blinder, names: Iterable[str], points: Forms) -> tuple[str, ...]:
    """Return the two tags of another member's points for each of the `names`, in their sorted
    order, joined by a space. They are '' for a name without points.
    """
    return tuple(
        " ".join(blinder.tag(f"{n} {name}", point) for n, point in enumerate(points.get(name, ())))
        for name in sorted(names)
    )


def differing(
    blinder: Blinder, question: Mapping[str, object], points: Forms, answer: Sequence[str]
) -> list[str]:
    """Name the tensors of this peer's `question` that differ from those of the member that has
    published `points`, and has given this `answer`.
    """
    asked = {name: points[name] for name in points if name in question}
    expected = tags(blinder, points, asked)
    return [
        name
        for name, own, given in zip(sorted(points), expected, answer, strict=False)
        if own and given and set(own.split()).isdisjoint(given.split())
    ]
