"""Warns in a script's terminal of the job's end, so that the owner saves the model in time.

After the last round, the script has the joint model, and each further step changes it. With rounds
by the clock, the number of steps is not known in advance.
"""

from __future__ import annotations

from gossipd.script.terminal import say

TRAINS_ON = (
    "this script trains on after the job's end, so its model is no longer the joint one. Leave the"
    " loop when peer.finished is true (for Keras and skorch: gossipd manual scripts), or use"
    " gossipctl model export. With several optimizers, call peer.step() after the last one's step"
)
BY_CLOCK = (
    "the job's rounds go by the clock, so this machine may manage more or fewer than this script's"
    " {} steps. Loop until peer.finished is true, and let schedules follow peer.progress"
)


class EndWarnings:
    """The warnings for one script."""

    def __init__(self, *, is_enabled: bool) -> None:
        """A trainer's callback disables the warnings, because it stops the training itself."""
        self._is_enabled = is_enabled

    def on_attached(
        self, wanted_steps: int, *, run_steps: int, steps_left: int, is_by_clock: bool
    ) -> None:
        """Warn if the run may be shorter than the script has planned. A script that resumes has
        planned for the whole run too, so its `wanted_steps` are compared with all `run_steps`."""
        if not self._is_enabled:
            return
        if is_by_clock:
            say(BY_CLOCK.format(wanted_steps))
        elif wanted_steps > run_steps:
            say(
                f"the job ends after {steps_left} more steps, before this script's {wanted_steps}:"
                " save the model when peer.finished is true"
            )

    def on_last_round(self, *, steps: int, seconds: float) -> None:
        """Announce the last round. It lasts `seconds`, or `steps` steps if `seconds` is 0."""
        if self._is_enabled:
            length = f"{seconds:g} s" if seconds else f"{steps} more steps"
            if steps <= 1 and not seconds:
                length = "one more step" if steps else "this step"
            say(
                f"the last round begins. After {length}, peer.finished is true: save your"
                " model then"
            )

    def on_step_after_end(self) -> None:
        """Warn, once, that the script trains on."""
        if self._is_enabled:
            self._is_enabled = False
            say(TRAINS_ON)
