"""What the laboratory says of a script that exits before it has attached."""

import itertools

import pytest

from learner.errors import LearnerError
from learner.lab.scripts.owners import check_running


class ExitingProcess:
    """A process that is seen running `polls` times, and then has exited with `code`."""

    def __init__(self, polls, code):
        self.codes = itertools.chain([None] * polls, itertools.repeat(code))

    def exit_code(self, wait_s=0.0):
        return next(self.codes)

    def last_output(self):
        return ""


def watch(process, times):
    for _ in range(times):
        check_running(process, 0)


@pytest.mark.parametrize("polls", range(4))
@pytest.mark.parametrize(
    ("code", "reason"), [(0, "must call gossipd.attach"), (3, "owner 0 has failed")]
)
def test_the_reason_does_not_depend_on_the_moment_of_the_exit(polls, code, reason):
    with pytest.raises(LearnerError, match=reason):
        watch(ExitingProcess(polls, code), times=polls + 1)
