"""All uses of torch's undocumented internals, so that no other module depends on them.

They work with torch 2.6 to 2.13. If another version differs,
tests/learner/training/test_torch_internals.py fails.
"""

from __future__ import annotations

import inspect
from typing import TypeVar, cast

import torch
from torch import Tensor, nn

Kind = TypeVar("Kind", bound=torch.optim.Optimizer)

# The methods of an optimizer, besides `step`, that torch wraps (see `plain`).
WRAPPED = ("zero_grad", "add_param_group", "state_dict", "load_state_dict")
# The CPU's generator is a Mersenne Twister. Its state has 8 bytes for each word, after a header.
WORDS_OF_STATE = 624
HEADER_BYTES = 24


def has_hooks(layer: nn.Module) -> bool:
    """Whether the layer has forward hooks, so that a call does more than its `forward`. The public
    interface can register and remove hooks, but cannot list them.
    """
    return bool(layer._forward_pre_hooks or layer._forward_hooks)  # noqa: SLF001


def random_state(uniform: Tensor) -> Tensor:
    """Build a state for torch's CPU generator from WORDS_OF_STATE random numbers in [0, 1).

    `manual_seed` is not enough, because it uses only 32 bits: an attacker could try all seeds.
    """
    words = (uniform * 2**32).long()
    state = torch.Generator().manual_seed(int(words[0])).get_state()
    state[HEADER_BYTES : HEADER_BYTES + 8 * WORDS_OF_STATE] = words.view(torch.uint8)
    return state


def plain(optimizer: type[Kind]) -> type[Kind]:
    """A subclass of `optimizer` that does not import torch's compiler.

    torch wraps some methods so that `torch.compile` leaves them alone; the wrappers import the
    whole compiler (torch._dynamo, sympy, …: about 1.8 s of CPU) when they are first called. A
    learner compiles nothing, so the subclass has the same methods without their wrappers.
    """
    methods = {name: inspect.unwrap(getattr(optimizer, name)) for name in WRAPPED}
    step = torch.no_grad()(inspect.unwrap(optimizer.step))
    subclass = type(f"Plain{optimizer.__name__}", (optimizer,), {**methods, "step": step})
    return cast("type[Kind]", subclass)
