"""`gossipd init` drafts closed studies, and says so of a job that is open."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from cli.gossipd import main

OPEN = "any member of the network can get the weights"


@pytest.mark.parametrize(
    ("flags", "is_closed", "is_called_open"),
    [
        ("--sites A,B --closed", True, False),
        ("--sites A,B", False, True),
        ("--owners 3", False, True),
        ("--owners 1", False, False),
    ],
)
def test_a_job_for_several_owners_is_closed_or_called_open(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    flags: str,
    is_closed: bool,
    is_called_open: bool,
) -> None:
    assert main(["init", str(tmp_path), *flags.split()]) == 0
    job = tomllib.loads((tmp_path / "job.toml").read_text())
    assert job["study"].get("closed", False) == is_closed
    assert (OPEN in capsys.readouterr().out) == is_called_open


def test_a_closed_study_needs_sites(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match="--closed needs --sites"):
        main(["init", str(tmp_path), "--closed"])
