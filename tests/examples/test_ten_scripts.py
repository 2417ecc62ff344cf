"""Training scripts that are built like well-known public ones (examples/scripts)."""

import runpy
import sys

import pytest
import torch

from benchmarks.training_scripts import FOLDER, LITTLE_DATA, SCRIPTS, lines_of, trial, two_owners


@pytest.fixture(scope="module")
def owners(tmp_path_factory):
    with two_owners(tmp_path_factory.mktemp("owners")) as peers:
        yield peers


@pytest.fixture
def as_a_program(monkeypatch):
    threads = torch.get_num_threads()
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    monkeypatch.syspath_prepend(str(FOLDER))
    with torch.random.fork_rng():
        yield (
            lambda name, *options: (
                monkeypatch.setattr(sys, "argv", [name, *options])
                or runpy.run_path(str(FOLDER / f"{name}.py"), run_name="__main__")
            )
        )
    torch.set_num_threads(threads)


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_needs_three_lines_for_gossipd_and_trains_without_a_network(
    name, as_a_program, capsys
):
    assert lines_of(name) <= 3
    length = "--epochs" if "epochs=" in (FOLDER / f"{name}.py").read_text() else "--steps"
    as_a_program(name, length, "1")
    assert float(capsys.readouterr().out) > 0


@pytest.mark.parametrize("name", SCRIPTS)
def test_owners_with_unequal_data_end_with_one_model(name, owners):
    found = trial(name, owners, alone=[LITTLE_DATA])
    assert found.is_equal
    assert found.together < found.alone[0]
    for owner in owners:
        warnings = owner.call("events.list", prefix="train.warning")["events"]
        assert "outlier" not in [event["data"]["kind"] for event in warnings]
