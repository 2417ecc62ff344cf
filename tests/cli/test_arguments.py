"""What both programs say about an unknown command, and about an empty job file."""

import pytest

from cli import gossipctl, gossipd
from cli.arguments import job_of
from cli.job_files import job_in


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("gossipd status", "'gossipctl status'?"),
        ("gossipd stop --data-dir alice", "'gossipctl stop'?"),
        ("gossipd strat", "'gossipd start'?"),
        ("gossipd relai", "'gossipd relay'?"),
        ("gossipctl start", "'gossipd start'?"),
        ("gossipctl --data-dir model stauts", "'gossipctl status'?"),
        ("gossipctl job sumbit", "'gossipctl job submit'?"),
        ("gossipctl data check x.csv", "'gossipd data check'?"),
        ("gossipd train.py", "'gossipd run train.py'?"),
        ("gossipd train train.py", "'gossipd run train.py'?"),
        ("gossipd python train.py --lr 1", "'gossipd run train.py'?"),
        ("gossipctl train train.py", "'gossipd run train.py'?"),
        ("gossipd lcoal train.py", "'gossipd local'?"),
        ("gossipd --data-dir a status", "command; did you mean 'gossipctl status --data-dir a'?"),
        ("gossipd --data-dir a start", "'gossipd start --data-dir a'?"),
        ("gossipctl job xyz", "'gossipctl job --help' lists"),
    ],
)
def test_an_unknown_command_points_to_the_nearest(line, advice, capsys):
    name, *words = line.split()
    program = gossipd if name == "gossipd" else gossipctl
    with pytest.raises(SystemExit, match="2"):
        program.parser(words).parse_args(words)
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize("read", [job_of, job_in])
@pytest.mark.parametrize(("text", "warns"), [("", True), (" # a\n\n", True), ("seed = 2", False)])
def test_an_empty_job_file_gets_a_warning(tmp_path, capsys, read, text, warns):
    file = tmp_path / "job.toml"
    file.write_text(text)
    assert read(file)
    assert ("has no settings" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(
    ("program", "first"),
    [(gossipd, ["start", "run", "local"]), (gossipctl, ["status", "join", "metrics"])],
)
def test_the_help_begins_with_the_main_job(program, first):
    lines = program.parser().format_help().splitlines()
    commands = [line.split()[0] for line in lines if line.startswith("  ") and line[2] != " "]
    assert commands[:3] == first
