"""The results of the control API have all keys that were released."""

import importlib
from pathlib import Path

import pytest

from daemon.api.methods import declared

DOCS = Path(__file__).parents[2] / "docs"


@pytest.mark.long
def test_real_answers_have_all_released_keys(monkeypatch):
    monkeypatch.syspath_prepend(DOCS)
    answers, surface = map(importlib.import_module, ("answers", "surface"))
    results = {line for line in surface.released() if line.startswith(surface.RESULT)}
    assert "\n".join(surface.problems(answers.from_answers(), results)) == ""


@pytest.mark.long
@pytest.mark.filterwarnings("ignore")  # those of transformers
def test_the_other_methods_have_real_answers_too(monkeypatch):
    pytest.importorskip("transformers")
    monkeypatch.syspath_prepend(DOCS)
    further, surface = map(importlib.import_module, ("further_answers", "surface"))
    called = {line.split()[1] for line in surface.released() if line.startswith(surface.RESULT)}
    assert declared().keys() - called - further.further_answers().keys() == set()
