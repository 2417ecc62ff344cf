"""The dashboard draws only the scores of joint models."""

import json
import shutil
import subprocess

import pytest

from daemon.job.state.round_result import RoundResult
from gossipd_study.page.app import FILES

pytestmark = pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
PROGRAM = """
globalThis.location = { search: "" };
const { Rounds } = await import("./script-rounds.js");
const rounds = new Rounds();
rounds.add(JSON.parse(process.argv[2]));
const drawn = (metric) => rounds.points(metric, "round").map(([round]) => round);
console.log(JSON.stringify([drawn("accuracy"), drawn("train_loss")]));
"""


@pytest.mark.parametrize(
    ("rounds", "drawn"),
    [
        ([{"mixed": 1}, {"mixed": 0}, {"mixed": 2}], [1, 3]),
        ([{"mixed": 1}, {"mixed": 0, "exchanged": ["bob"]}, {"mixed": 0, "merged": 1}], [1, 2, 3]),
        ([{"mixed": 0}] * 3, [1, 2, 3]),  # an owner without partners has no other model
    ],
)
def test_a_round_without_a_partner_has_only_its_training_loss(tmp_path, rounds, drawn):
    for name in ("script-rounds.js", "script-record.js", "daemon.js", "words.js"):
        shutil.copy(FILES / name, tmp_path)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    (tmp_path / "program.js").write_text(PROGRAM)
    history = [
        {"round": number, "at": number}
        | RoundResult(number, neighbours=1, loss=1.0, accuracy_after=0.5, **fields).to_json()
        for number, fields in enumerate(rounds, start=1)
    ]
    output = subprocess.check_output(["node", "program.js", json.dumps(history)], cwd=tmp_path)
    assert json.loads(output) == [drawn, [1, 2, 3]]
