"""The status quotes a script's last error with its remedy."""

import pytest

from daemon.job.processes.process_log import LINE_CHARACTERS, last_line
from daemon.job.training.first_weights import HAS_TRAINED
from learner.script.run_model import NEW_LAYERS_TRAINED


@pytest.mark.parametrize("refusal", [HAS_TRAINED, NEW_LAYERS_TRAINED], ids=["weights", "layers"])
def test_a_refusal_is_quoted_whole(tmp_path, refusal):
    line = f"gossipd.script.protocol.Refused: {refusal}"
    (tmp_path / "log").write_text(f"Traceback\n{line}\n\n")
    assert last_line(tmp_path / "log") == line


def test_a_very_long_error_keeps_its_cause_and_its_remedy(tmp_path):
    (tmp_path / "log").write_text(f"KeyError: {'layer.weight, ' * 1000}use strict=False\n")
    line = last_line(tmp_path / "log")
    assert line.startswith("KeyError: ")
    assert line.endswith("use strict=False")
    assert len(line) < LINE_CHARACTERS + 10
