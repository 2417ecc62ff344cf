"""The results of the control API have all keys that were released."""

import pytest

from daemon.api.methods import declared
from docs.programs import surface
from docs.programs.answers import from_answers

pytestmark = pytest.mark.gate


def test_real_answers_have_all_released_keys():
    results = {line for line in surface.released() if line.startswith(surface.RESULT)}
    assert "\n".join(surface.problems(from_answers(), results)) == ""


@pytest.mark.usefixtures("short_drafts")
@pytest.mark.filterwarnings("ignore")  # those of transformers
def test_the_other_methods_have_real_answers_too():
    pytest.importorskip("transformers")
    from docs.programs.further_answers import further_answers

    called = {line.split()[1] for line in surface.released() if line.startswith(surface.RESULT)}
    assert declared().keys() - called - further_answers().keys() == set()
