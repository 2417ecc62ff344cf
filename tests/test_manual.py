"""The manual's pages can be found by their names, and its lists of algorithms are current."""

import re

import pytest

from cli.gossipd import main
from docs.programs import algorithm_table
from gossipd import manual
from learner.job.algorithms import ALGORITHMS

# The pages in docs/ of all releases that have moved, or might.
RELEASED_TOPICS = """
algorithms architecture average bandwidth control-api data failure-detection glossary gpu guide
flower home installing it jobs laboratory matching measurements metrics models operations
own-code performance
pretrained privacy protocol questions reach reference/api reference/combinations
reference/command-line reference/configuration reference/events reference/job reference/limits
reference/bandwidth reference/runs reference/trial runs
reference/metrics reference/types relays results robustness scripting scripts security simulator
splits start statistics studies survival systems topologies totals tour training trial tutorial
upgrading
"""


def test_every_released_topic_opens_a_page():
    assert [topic for topic in RELEASED_TOPICS.split() if manual.find(topic) is None] == []


@pytest.mark.parametrize(
    ("topic", "file"),
    [
        ("guide/speed", "guide/speed.md"),
        ("docs/scripts.md#start", "reference/scripts.md"),
        ("algorithms", "programming/algorithms.md"),
        ("metrics", "no-code/metrics.md"),
        ("statistics", "studies/statistics.md"),
        ("tutorial", "studies/first-study.md"),
    ],
)
def test_a_topic_is_a_name_or_a_link(topic, file):
    assert manual.find(topic) == manual.FOLDER / file


def test_the_contents_begin_with_the_guide_and_list_every_page_once():
    contents = manual.contents()
    assert next(iter(contents)) == "Guide"
    listed = [manual.FOLDER / f"{name}.md" for part in contents.values() for name in part]
    assert sorted(listed) == sorted(set(manual.FOLDER.rglob("*.md")) - {manual.FOLDER / "index.md"})


def test_the_table_of_algorithms_is_current():
    written = manual.pages()["reference/algorithms"].read_text("utf-8")
    assert written == algorithm_table.page(), "make reference"


def test_every_algorithm_has_its_equations():
    page = manual.pages()["programming/algorithms"].read_text("utf-8")
    section = page.partition("## What each algorithm does")[2].partition("\n## ")[0]
    head, *names = re.findall(r"^\| `([\w-]+)` \|", section, re.MULTILINE)
    assert head == "algorithm"
    assert sorted(names) == sorted(ALGORITHMS)


def _manual(capsys, page):
    code = main(["manual", page])
    return code, *capsys.readouterr()


@pytest.mark.parametrize("name", ["Operation", "docs/operation/"])
def test_the_name_of_a_folder_lists_its_pages(capsys, name):
    code, listed, _ = _manual(capsys, name)
    assert code == 0
    assert "operation/relays" in listed
    assert "reference/job" not in listed


def test_a_mistyped_page_ends_with_the_nearest_name(capsys):
    code, _, error = _manual(capsys, "privcy")
    assert code == 2
    assert error.splitlines()[-1] == "gossipd: there is no page 'privcy'. Did you mean 'privacy'?"
