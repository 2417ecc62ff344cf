"""A real daemon's document is valid OpenRPC, and a public generator makes TypeScript of it."""

import json

import pytest

from cli.local.daemons import local_peer
from tests.examples.node_project import ROOT, build, needs_node

pytestmark = [pytest.mark.long, pytest.mark.process, needs_node]

PROGRAM = """
import type { Errors, Events, Params, Results } from "./gossipd.js";

declare const status: Results["train.status"];
const round: number = status.round;
// @ts-expect-error: there is no such key
status.rouds;
// @ts-expect-error: it is null without a job
status.job.name;
// @ts-expect-error: the address is required
const join: Params["overlay.join"] = {};
const gap: Events["gap"] = { lost: 3, cause: "overflow" };
const invalid: Errors["job_invalid"] = { kind: "job_invalid", problems: [] };
"""


def test_the_types_fit_real_answers_and_find_wrong_keys(tmp_path):
    examples = json.loads((ROOT / "docs" / "programs" / "answers.json").read_text())
    project = tmp_path / "node"
    project.mkdir()
    (project / "check.ts").write_text(f"{PROGRAM}const real: Results = {json.dumps(examples)};")
    with local_peer("a", tmp_path / "a", ["--no-learner"]) as peer:
        build(project, peer.data_dir)
    assert (project / "build" / "check.js").exists()
