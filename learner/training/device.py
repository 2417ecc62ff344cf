"""Chooses the device that trains, and keeps each peer's random states on it.

Rules kept here:
- a device is taken only if a small calculation works on it: a driver may be too old, or another
  process may use the GPU exclusively;
- only what a step needs is on the device. Messages, mixing, checkpoints and the copies for a
  rollback are on the CPU, so that peers and checkpoints do not depend on devices;
- a GPU that cannot be used is never replaced by the CPU in silence.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import Tensor

from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.system.machine import has_nvidia_driver
from learner.errors import LearnerError

CPU = torch.device("cpu")
ACCELERATORS = ("cuda", "xpu", "mps")
CHECK = (
    "check that nvidia-smi shows the GPU, that this PyTorch is built for it, and that the service"
    " or container lets gossipd use it (gossipd manual operations)"
)


def choose(name: str) -> torch.device:
    """Return the device for the setting `learner.device`. "auto" is the first accelerator that
    works, or else the CPU. Raises LearnerError (model) if a named device does not exist or does not
    work.
    """
    if name == "cpu":
        return CPU
    if name == "auto":
        return next((device for device in accelerators() if _works(device)), CPU)
    # A name without an index, such as "cuda", means the first device of that kind.
    for device in accelerators():
        if str(device) in (name, f"{name}:0") and _works(device):
            return device
    working = ", ".join(["cpu", *(str(device) for device in accelerators() if _works(device))])
    remedy = f"If there should be one, {CHECK}"
    if name.partition(":")[0] not in ACCELERATORS:
        remedy = f"The names are auto, cpu, {', '.join(ACCELERATORS)}, or such as cuda:1"
    raise LearnerError(
        "model",
        Message(
            f"there is no working {name} on this machine (--device or learner.device)",
            Remedy(f"it has: {working}. {remedy}", page=f"{ASK_OPERATOR} to choose another device"),
            page=f"there is no working {name} on this machine",
        ),
    )


def missing_gpu(setting: str, used: torch.device, last: str) -> Message:
    """Return a warning for the owner if the CPU trains although a GPU is expected, else NO_MESSAGE.

    `setting` is the value of `learner.device`, and `used` the result of `choose`. `last` is the
    device on which this peer has trained before, or ''.
    """
    # Only "auto" can fall back to the CPU.
    if setting != "auto" or used != CPU:
        return NO_MESSAGE
    if last not in ("", "cpu"):
        reason = f"its GPU ({last}) is gone"
    elif has_nvidia_driver():
        reason = "PyTorch cannot use the GPU of this machine"
    else:
        return NO_MESSAGE
    return Message(
        f"this peer trains on the CPU: {reason}",
        Remedy(f'{CHECK}. Or set learner.device = "cpu"', page=f"{ASK_OPERATOR} to check the GPU"),
        page=f"this site trains on the CPU: {reason}",
    )


def accelerators() -> list[torch.device]:
    """The accelerators that torch sees, whether they work or not."""
    return [
        torch.device(kind, index)
        for kind in ACCELERATORS
        for index in range(torch.get_device_module(kind).device_count())
    ]


def _works(device: torch.device) -> bool:
    try:
        return float(torch.ones(2, device=device).sum()) == 2
    except (RuntimeError, AssertionError):  # torch's errors about drivers, memory and missing parts
        return False


class RandomStates:
    """One peer's own states of torch's global random generators, from which dropout draws.

    Several peers may train in one process, as in a simulation. With its own states, a peer's random
    numbers do not depend on what the other peers draw.
    """

    def __init__(self, state: Tensor, device: torch.device) -> None:
        """`state`: a random state of the CPU, uint8. The device's first state follows from it."""
        self._device = device
        self._states: list[Tensor] = []  # the CPU's, and then the device's if that is another one
        self.restore({"random": state})

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Use this peer's states in the global generators during the block, and restore the
        previous states afterwards. The peer's states advance unless there is an exception.
        """
        previous_states = self._read()
        self._write(self._states)
        try:
            yield
            self._states = self._read()
        finally:
            self._write(previous_states)

    def state(self) -> dict[str, Tensor]:
        """Return copies of the states, uint8, for a checkpoint."""
        names = ("random", f"random.{self._device.type}")
        return {name: state.clone() for name, state in zip(names, self._states, strict=False)}

    def restore(self, state: dict[str, Tensor]) -> None:
        """Continue from a result of `state`. It may have been saved on another kind of device; the
        state of this device is then derived from the CPU's state.
        """
        self._states = [state["random"].clone()]
        if self._device != CPU:
            saved = state.get(f"random.{self._device.type}")
            self._states.append(self._derived() if saved is None else saved.clone())

    def _derived(self) -> Tensor:
        """Return a state for the device, seeded with a hash of the CPU's state."""
        digest = hashlib.blake2b(self._states[0].numpy().tobytes(), digest_size=7).digest()
        generator = torch.Generator(self._device)
        return generator.manual_seed(int.from_bytes(digest, "big")).get_state()

    def _read(self) -> list[Tensor]:
        states = [torch.get_rng_state()]
        if self._device != CPU:
            module = torch.get_device_module(self._device)
            states.append(module.get_rng_state(self._device))
        return states

    def _write(self, states: list[Tensor]) -> None:
        torch.set_rng_state(states[0])
        if self._device != CPU:
            module = torch.get_device_module(self._device)
            module.set_rng_state(states[1], self._device)
