"""`python -m benchmarks` runs the commands of the page of measurements."""

from benchmarks.__main__ import commands, measure


def test_commands_are_found_once_also_across_lines():
    page = (
        "`python -m benchmarks`\n## A\n`fp32` python `python -m\na`, `gossipd demo` `python -m a`"
    )
    assert commands(page) == ["python -m a", "gossipd demo"]


def test_a_command_leaves_its_output_and_exit_code_and_is_not_repeated(tmp_path):
    command = "python -c 'import sys; print(sys.argv[1]); sys.exit(3)' DIR"
    assert measure(command, tmp_path / "mnist", tmp_path) == 3
    (file,) = tmp_path.iterdir()
    assert f"{tmp_path / 'mnist'}\nexit code 3" in file.read_text()
    assert measure(command, tmp_path / "mnist", tmp_path) == 0
