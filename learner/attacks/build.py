"""Builds an attack from its name and parameters."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from learner.attacks import common, targeted
from learner.attacks.attack import Attack
from learner.attacks.outside import OutsideAttack
from learner.errors import LearnerError
from learner.job.byzantine import attacks as names

CLASSES: dict[str, type[Any]] = {
    "SignFlipping": common.SignFlipping,
    "InnerProductManipulation": common.InnerProductManipulation,
    "ALittleIsEnough": common.ALittleIsEnough,
    "Optimal_InnerProductManipulation": common.OptimalInnerProductManipulation,
    "Optimal_ALittleIsEnough": common.OptimalALittleIsEnough,
    "Mimic": common.Mimic,
    "LabelFlipping": common.LabelFlipping,
    "Gaussian": common.Gaussian,
    "Inf": common.Inf,
    "Dissensus": targeted.Dissensus,
    "Spectral": targeted.Spectral,
    "Equivocation": targeted.Equivocation,
}
assert CLASSES.keys() == names.ATTACKS.keys()


def from_text(text: str, more: Mapping[str, Any] = MappingProxyType({}), *, where: str) -> Attack:
    """Build the attack that `text` names, such as "Gaussian:sigma=2", with the further parameters
    in `more`. Raises LearnerError (job); its message begins with `where`, the setting that holds
    the text.
    """
    try:
        name, parameters = names.parse_attack(text)
    except ValueError as error:
        raise LearnerError("job", f"{where}: {error}") from None
    return build(name, {**parameters, **more})


def build(name: str, parameters: dict[str, Any]) -> Attack:
    """Build a built-in attack or a user's. Raises LearnerError (job) for a wrong name or
    parameter.
    """
    try:
        names.check_attack(name, parameters)
    except ValueError as error:
        raise LearnerError("job", str(error)) from None
    if names.is_from_outside(name):
        return OutsideAttack(name, parameters)
    attack: Attack = CLASSES[name](**parameters)
    return attack
