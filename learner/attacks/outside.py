"""Wraps a user's own attack, which is named as `package.module:name`."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar

from torch import Tensor

from learner.attacks.attack import Knowledge
from learner.job.references import call, calling, check_tensor, load


class OutsideAttack:
    """A user's attack, in one of three forms:
    - a class with the method `forge` of `Attack`;
    - a class whose objects are called with the honest messages, and return one message for all
      victims, as in ByzFL;
    - a function that is called like such an object."""

    varies: ClassVar[bool] = True  # the user's attack may depend on the attacker's number

    def __init__(self, reference: str, parameters: Mapping[str, Any]) -> None:
        """Load the attack, and give it the `parameters`. Raises LearnerError (job)."""
        self._reference = reference
        code = load(reference, kind="job")
        self._attack = (
            call(reference, parameters) if inspect.isclass(code) else partial(code, **parameters)
        )

    def forge(self, known: Knowledge) -> Tensor:
        """Return the message for each victim. The user's code gets a copy of the honest messages,
        which it may change.
        """
        honest = known.honest.clone()
        shape = (len(known.victims), honest.shape[1])
        if hasattr(self._attack, "forge"):
            with calling(self._reference):
                forged: Tensor = self._attack.forge(replace(known, honest=honest))
            check_tensor(forged, shape, f"{self._reference}.forge")
            return forged
        with calling(self._reference):
            message: Tensor = self._attack(honest)
        check_tensor(message, shape[1:], self._reference)
        return message.expand(shape)
