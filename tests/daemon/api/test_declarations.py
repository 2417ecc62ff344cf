"""What mypy cannot see of the API's declarations, and the check that all other tests run under."""

import argparse
import inspect
import typing
from pathlib import Path

import pytest

from cli import gossipctl
from cli.control.command import plain
from cli.local.daemons import local_peer
from daemon.api.methods import declared
from daemon.config.settings import PrivacySettings
from daemon.control.errors import Code
from daemon.job.provenance.statements import Signed
from daemon.job.state.messages import STATES
from daemon.job.state.round_result import IN_STATUS, STORED
from gossipd.api.metrics import RoundFigures, RoundMetrics
from gossipd.api.sites import SiteResult
from gossipd.events import follow
from gossipd.tasks.metrics import METRICS
from gossipd_study.answer import descriptions, statistics, study_evaluation
from gossipd_study.api.steps.data import Correction, Reading
from gossipd_study.page.steps.state import Form
from gossipd_study.site_figures.shown_figures import Main, Result
from learner.job.settings import Privacy
from learner.protocol.messages import Evaluated, Scores
from tests import published_api
from tests.published_api import published, published_methods, resolved

SURFACE = Path(__file__).parents[3] / "docs" / "reference" / "surface.txt"
# Classes that become JSON, or are made from it, field by field.
CLASSES = {
    "ArmComparison": statistics.Comparison,
    "ColumnCorrection": Correction,
    "DescribedColumn": descriptions.Described,
    "HeldOutScores": Scores,
    "Interval": study_evaluation.Figure,
    "JobPrivacy": Privacy,
    "LogRankTest": descriptions.LogRank,
    "NumberSummary": descriptions.Summary,
    "OwnerPrivacy": PrivacySettings,
    "PageForm": Form,
    "PooledCalibration": study_evaluation.Calibrated,
    "ReadingCorrection": Reading,
    "RegressionFit": statistics.RegressionFit,
    "RegressionTerm": statistics.Term,
    "RiskInterval": statistics.Interval,
    "SignedNotice": Signed,
    "SiteIntervals": Main,
    "StudyArm": statistics.Arm,
    "SurvivalCurve": descriptions.Curve,
    "SurvivalCurves": descriptions.Curves,
    "SurvivalPoint": descriptions.Point,
    "TableOne": descriptions.TableOne,
    "ValueCount": descriptions.Count,
}


def keys_of(name):
    return published()["components"]["schemas"][name]["properties"]


def fields_of(kind):
    return set(typing.get_type_hints(kind))


@pytest.mark.parametrize("name", CLASSES)
def test_a_class_that_becomes_json_has_the_declared_keys(name):
    assert fields_of(CLASSES[name]) == set(keys_of(name))


def test_results_that_are_put_together_by_name_have_only_declared_keys():
    assert set(IN_STATUS) == fields_of(RoundFigures)
    assert {"round", *STORED} == fields_of(RoundMetrics)
    assert fields_of(Result) == fields_of(SiteResult)
    assert fields_of(Evaluated) - set(keys_of("ModelEvaluation")) == {"counted"}
    assert fields_of(statistics.StudyStatistics) - set(keys_of("StudyResults")) == {"page_wording"}
    evaluation = fields_of(study_evaluation.StudyEvaluation) | set(METRICS)
    assert evaluation - set(keys_of("PooledEvaluation")) == {"figures"}


def test_the_meaning_of_state_names_all_states():
    assert keys_of("TrainStatus")["state"]["description"].endswith(", ".join(STATES))


def declares(schema, path):
    if not path or not schema:
        return True
    if "$ref" in schema:
        return declares(resolved(schema), path)
    if "items" in schema:
        return declares(schema["items"], path)
    if choices := schema.get("anyOf") or schema.get("allOf"):
        return any(declares(choice, path) for choice in choices)
    if path[0] == "*" and "properties" in schema:
        return True
    inner = schema.get("properties", {}).get(path[0], schema.get("additionalProperties"))
    return inner is not None and declares(inner, path[1:])


def test_every_released_key_is_declared():
    methods = published_methods()
    lines = [line.split(" ", 2) for line in SURFACE.read_text().splitlines()]
    released = [line[1:] for line in lines if line[0] == "result" and line[1] in methods]
    assert released
    for name, key in released:
        assert declares(methods[name]["result"]["schema"], key.split(".")), (name, key)


def commands_in(parser):
    yield parser.get_default("run")
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from commands_in(command)


def test_a_command_shows_a_result_with_a_view_of_its_type():
    runs = [run for run in commands_in(gossipctl.parser()) if " shows.<locals>" in repr(run)]
    assert runs
    for run in runs:
        given = inspect.getclosurevars(inspect.unwrap(run)).nonlocals
        view = given["view"]
        if view is not plain and view.__name__ != "<lambda>":
            result = declared()[given["method"]].handler.__annotations__["return"]
            assert next(iter(view.__annotations__.values())) == result, given["method"]


@pytest.fixture
def violations(monkeypatch):
    monkeypatch.setattr(published_api, "violations", set())
    yield published_api.violations
    published_api.violations.clear()


@pytest.mark.parametrize(
    ("response", "violation"),
    [
        ({"result": {}}, "node.stop lacks stopping"),
        ({"result": {"stopping": 1}}, "node.stop.stopping is 1, not boolean"),
        ({"result": {"stopping": True, "soon": True}}, "node.stop.soon is not declared"),
        (
            {"error": {"code": Code.BAD_PATH, "data": {"kind": "bad_path"}}},
            "the error bad_path of node.stop is not listed",
        ),
    ],
)
def test_the_check_refuses_what_is_not_declared(violations, response, violation):
    published_api.check_response("node.stop", response)
    assert violations == {violation}


async def test_the_check_sees_a_peers_answers_and_events(peers, violations, monkeypatch):
    monkeypatch.delitem(keys_of("PrivacyReset"), "taken")
    monkeypatch.delitem(published()["x-events"], "privacy.reset")
    async with peers() as start:
        peer = await start("a")
        await peer.call("privacy.reset")
    assert violations == {
        "privacy.reset.taken is not declared",
        "the event privacy.reset is not declared",
    }


def test_the_check_sees_what_a_real_daemons_client_gets(tmp_path, violations, monkeypatch):
    monkeypatch.delitem(keys_of("PrivacyReset"), "taken")
    monkeypatch.delitem(published()["x-events"], "privacy.reset")
    with local_peer("a", tmp_path / "a", ["--no-learner"]) as peer:
        peer.call("privacy.reset")
        next(follow(peer.target, prefix="privacy.", since=0))
    assert len(violations) == 2
