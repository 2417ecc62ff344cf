"""Jobs that bring the code of their model along."""

import pytest

from learner.job.brought_code import MAX_CODE
from learner.job.reading import job_from_file, job_from_json, job_from_table, job_from_toml
from learner.schema import SchemaError

NET = "def build(shape, classes):\n\treturn None  # größer\n"


def job(code=NET, name="net.py:build"):
    return job_from_table({"model": {"name": name, "code": code}}, source="job")


def test_a_job_file_brings_the_code_beside_it(tmp_path):
    (tmp_path / "net.py").write_text(NET)
    (tmp_path / "job.toml").write_text('model.name = "net.py:build"')
    found = job_from_file(tmp_path / "job.toml")
    assert found == job()
    assert found.brings_code
    assert found.local_names() == ()  # nobody has to allow it by name
    assert job_from_json(found.to_json(), source="the network") == found


def test_a_missing_file_is_named(tmp_path):
    (tmp_path / "job.toml").write_text('model.name = "net.py:build"')
    with pytest.raises(SchemaError, match=r"net\.py cannot be read: No such file.*beside the job"):
        job_from_file(tmp_path / "job.toml")


def test_text_without_the_file_says_who_reads_it():
    with pytest.raises(SchemaError, match="gossipctl job submit reads"):
        job_from_toml('model.name = "net.py:build"', source="job")


@pytest.mark.parametrize(
    "hidden",
    ["\x1b[2K", "\u202e", "\u200b", "\x00", "a\rb"],
    ids=["ansi", "bidi", "zero", "nul", "cr"],
)
def test_owners_see_all_characters_of_the_code(hidden):
    with pytest.raises(SchemaError, match="line 2 has a character that its reader would not see"):
        job(f"import torch\nx = '{hidden}'\n")


def test_code_has_to_be_named_and_bounded():
    with pytest.raises(SchemaError, match=r"model\.code.*is not named"):
        job(name="mlp")
    with pytest.raises(SchemaError, match="more than 200,000 characters"):
        job("#" * (MAX_CODE + 1))
    with pytest.raises(SchemaError, match="must be a SHA-256 hash"):
        job_from_table({"model": {"name": "net.py:f", "attached": "../x"}}, source="job")


@pytest.mark.parametrize("text", ["1\ufe0f\u20e3", "\u845b\U000e0100"], ids=["keycap", "ideograph"])
def test_code_that_an_earlier_release_has_stored_still_opens(text):
    stored = job(f"print('{text}')\n").to_json()
    assert text in job_from_json(stored, source="the store").model.code
