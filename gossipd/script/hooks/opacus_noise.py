"""Gives secret noise to a script that uses opacus by itself, and not through `gossipd.private`.

opacus draws its noise from torch's generators. Owners run one script, and so have one seed: each
could subtract the others' noise. All optimizers of opacus draw in its function `_generate_noise`,
which calls `torch.normal`. That call is answered from a `Secret`, so each optimizer keeps its own
deviation, and it does not matter whether `attach` has got it.

Rules kept here:
- the noise is secret while a peer of this process is in a job. At other times, a seed repeats it;
- the script is told once, also that its batches still follow its seed.
"""

from __future__ import annotations

import functools
import sys
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.compiler import uncompiled
from gossipd.script.hooks.private_steps import CountingPeer
from gossipd.script.protocol import Refused
from gossipd.script.terminal import say

if TYPE_CHECKING:
    from torch.overrides import TorchFunctionMode

DRAWS = "_generate_noise"
IS_SECRET = (
    "the noise of this script's Opacus now comes from a secret key, because a partner could"
    " subtract noise that follows a seed. Its batches still follow the seed, and gossipd does not"
    " count its ε. gossipd.private.attach mends both (gossipd manual privacy)"
)
NO_CIPHER = (
    "a partner could subtract the noise of this script's Opacus, and secret noise needs the package"
    " cryptography: install it for the script's Python"
)

_peers: weakref.WeakSet[CountingPeer] = weakref.WeakSet()


def keep_noise_secret(peer: CountingPeer) -> None:
    """Make opacus draw secret noise while `peer` is in its job, if the script has imported it."""
    if "opacus" not in sys.modules:
        return
    _peers.add(peer)
    # Each of its modules has its own reference to the function.
    for name, module in list(sys.modules.items()):
        draw = vars(module).get(DRAWS) if name.startswith("opacus.") else None
        if draw is not None and not hasattr(draw, "is_secret"):
            setattr(module, DRAWS, _secretly(draw))


def _secretly(draw: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(draw)
    def draw_secretly(*arguments: Any, **options: Any) -> Any:
        if not any(peer.is_in_job for peer in _peers):
            return draw(*arguments, **options)
        with _secret_normal():
            return draw(*arguments, **options)

    vars(draw_secretly)["is_secret"] = True
    return uncompiled(draw_secretly)


@functools.cache
def _secret_normal() -> TorchFunctionMode:
    """Return a context in which `torch.normal` draws from a secret. Raises Refused."""
    import torch
    from torch.overrides import TorchFunctionMode

    try:
        from gossipd.secret_noise import Secret, add_noise
    except ImportError as error:
        raise Refused(NO_CIPHER) from error

    class SecretNormal(TorchFunctionMode):
        def __torch_function__(
            self, function: Any, types: Any, args: Any = (), kwargs: Any = None
        ) -> Any:
            if function is not torch.normal:
                return function(*args, **kwargs or {})
            _say_once()
            noise = torch.full(
                kwargs["size"],
                float(kwargs["mean"]),
                device=kwargs["device"],
                dtype=kwargs.get("dtype"),
            )
            deviation = torch.tensor(float(kwargs["std"]), dtype=torch.float64, device="cpu")
            # A new key costs microseconds, and no thread or forked process can share its stream.
            add_noise(noise.view(1, noise.numel()), Secret().normal, deviation)
            return noise

    return SecretNormal()


@functools.cache
def _say_once() -> None:
    say(IS_SECRET)
