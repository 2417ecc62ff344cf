"""`python -m benchmarks` runs the guards, and the commands of the pages of measurements."""

import gzip
from itertools import product

import pytest

from benchmarks import __main__ as runner
from benchmarks.__main__ import GUARDS, commands, has_passed, main, measure, provide_data
from benchmarks.quality import __main__ as quality
from benchmarks.quality.report import MIN_LEADS
from tests.benchmarks.test_smallest_forms import benchmarks


def test_commands_are_found_once_also_across_lines():
    page = (
        "`python -m benchmarks`\n## A\n`fp32` python `python -m\na`, `gossipd demo` `python -m a`"
    )
    assert commands(page) == ["python -m a", "gossipd demo"]


@pytest.mark.parametrize("code", [0, 3])
def test_a_command_leaves_its_output_and_exit_code_and_a_failure_is_shown(tmp_path, capsys, code):
    command = f"python -c 'import sys; print(sys.argv[1]); sys.exit({code})' DIR"
    file = tmp_path / "figures.txt"
    assert measure(command, tmp_path / "mnist", file) == code
    assert f"{tmp_path / 'mnist'}\nexit code {code}" in file.read_text()
    assert has_passed(file) == (code == 0)
    assert (str(tmp_path / "mnist") in capsys.readouterr().out) == (code != 0)


def test_the_benchmarks_get_mnist_unpacked_and_the_other_data_as_they_are(tmp_path):
    source, folder = tmp_path / "source", tmp_path / "folder"
    (source / "MNIST/raw").mkdir(parents=True)
    (source / "MNIST/raw/images.gz").write_bytes(gzip.compress(b"images"))
    (source / "MNIST/raw/labels").write_bytes(b"labels")
    (source / "table.csv").write_bytes(b"rows")
    folder.mkdir()
    provide_data(source, folder)
    files = "MNIST/raw/images", "MNIST/raw/labels", "table.csv"
    assert [(folder / file).read_bytes() for file in files] == [b"images", b"labels", b"rows"]


def test_each_guard_is_a_benchmark():
    assert {command.split()[0] for command in GUARDS.values()} <= benchmarks().keys()


def test_the_guard_of_accuracy_runs_each_case_that_must_lead():
    given = quality.parse(GUARDS["non-iid"].split()[1:])
    assert MIN_LEADS.keys() <= set(product(given.tasks, given.rates, given.exchanges))


def test_a_second_call_repeats_the_guards_and_what_has_failed(tmp_path, monkeypatch, capsys):
    ran = []

    def fail_in_scale(command, data, file):
        ran.append(file.stem)
        code = int(command.startswith("python -m benchmarks.scale"))
        file.write_text(f"exit code {code} after 1 s\n")
        return code

    monkeypatch.setattr(runner, "measure", fail_in_scale)
    words = ["--data", str(tmp_path), "--into", str(tmp_path)]
    assert main(words) == 0
    assert ran == list(GUARDS)
    assert main([*words, "--all"]) == 1
    ran.clear()
    assert main([*words, "--all"]) == 1
    *guards, failed = ran
    assert guards == list(GUARDS)
    assert capsys.readouterr().out.endswith(f"failed: {failed}\n")
