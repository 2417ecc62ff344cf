"""The manual's drawings use the names that the code has."""

import importlib.util
import re
import tomllib
from pathlib import Path
from xml.etree import ElementTree

import pytest

import gossipd
from daemon.job.life import State
from daemon.job.state import messages as between_jobs
from learner.job.settings import Job
from learner.protocol import messages as with_learner
from overlay.wire import messages as between_peers

ROOT = Path(__file__).parents[1]


def exists(name):
    """Whether `name` is a program, a message, a setting, a module or a function for scripts."""
    first, _, rest = name.partition(".")
    if not rest:
        programs = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
        protocols = (between_jobs, between_peers, with_learner)
        return name in programs or any(hasattr(messages, name) for messages in protocols)
    if first == "gossipd":
        return hasattr(gossipd, rest) or importlib.util.find_spec(name) is not None
    if hasattr(job := Job(), first):
        return hasattr(getattr(job, first), rest)
    return importlib.util.find_spec(name) is not None


def test_the_architecture_page_names_only_code_that_exists():
    page = " ".join((ROOT / "docs" / "reference" / "architecture.md").read_text("utf-8").split())
    paths = re.findall(r"`((?:cli|daemon|gossipd|gossipd_study|learner|overlay)/[\w/.]+)`", page)
    assert [path for path in paths if not (ROOT / path).exists()] == []
    definitions = re.findall(r"[`.](\w+)` in `([\w/]+\.py)`", page)
    assert definitions
    for name, path in definitions:
        assert re.search(rf"(def|class) {name}\b", (ROOT / path).read_text("utf-8")), name


@pytest.mark.parametrize(
    ("file", "page"),
    [
        ("peer.svg", "reference/training.md"),
        ("round.svg", "reference/training.md"),
        ("architecture.svg", "reference/architecture.md"),
    ],
)
def test_every_name_in_a_drawing_exists(file, page):
    assert f"](../images/{file})" in (ROOT / "docs" / page).read_text("utf-8")
    drawing = ElementTree.parse(ROOT / "docs" / "images" / file)
    names = [element.text for element in drawing.iterfind(".//*[@class='code']")]
    assert names
    assert [name for name in names if not exists(name)] == []


def test_the_drawing_of_a_jobs_states_has_all_of_them():
    drawing = ElementTree.parse(ROOT / "docs" / "images" / "states.svg")
    assert {element.text for element in drawing.iterfind(".//*[@class='state']")} == set(State)


@pytest.mark.parametrize("name", ["Gone", "gossipd.gone", "training.gone", "learner.gone"])
def test_a_name_that_is_gone_is_noticed(name):
    assert not exists(name)
