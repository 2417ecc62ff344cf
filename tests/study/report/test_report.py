"""gossipctl report with answers of daemons: of a finished run, and of one without a record."""

import json
import os
import re
from dataclasses import asdict
from html import unescape

import pytest

from gossipd.client import REFUSED, ControlError
from gossipd_study.answer.study_evaluation import Figure, StudyEvaluation
from learner.data.tables.suspicions import about_codes
from learner.job.settings import Job, Privacy, Training
from learner.schema import as_table
from tests import tiny_bases
from tests.study.statistics import site_tables

RUN, PEER, OTHER = "3-0123456789abcdef", "a" * 52, "b" * 52
FIRST = "Question and answer"
EVIL = "<script>alert(1)</script>"


def table(**sections):
    return json.loads(json.dumps(as_table(Job(name="ward", **sections))))


def row(number, **figures):
    known = {
        "at": 1e9 + number, "round": number, "loss": 1 / number, "accuracy_after": 0.9,
        "accuracy_before": None, "test_loss": 0.3, "consensus_distance": 0.01, "round_s": 1.0,
        "merged": None,
    }  # fmt: skip
    return {**known, **figures}


@pytest.fixture
def answers(daemon, train_status, monkeypatch):
    def refuse(target):
        raise ControlError(REFUSED, "no learner is ready")

    monkeypatch.setattr("gossipd_study.commands.comparison.joint_figures", refuse)
    job = {
        "version": 3, "digest": RUN[2:], "run": RUN, "refused": "", "author": None, "name": "ward",
        "unapproved": "", "job": table(training=Training(rounds=40, local_steps=7)),
    }  # fmt: skip
    event = {
        "kind": "member.dead", "data": {"peer": OTHER, "name": EVIL}, "at": 1e9, "last_at": 1e9,
        "count": 1,
    }  # fmt: skip
    mean, alone = {"mean": 0.9, "error": 0.02}, {"mean": 0.8, "error": 0.04}
    site = {"figure": "accuracy", "records": 360, "round": 40, "alone": alone, "together": mean}
    daemon.results = {
        "job.show": job,
        "job.record": {
            "run": RUN, "peer": PEER, "name": "north", "began_at": 1e9, "records": 474,
            "part": None, "model": "4 tensors, 9,610 values", "device": "cpu", "notes": [],
            "declared": 0.0, "best": {"run": RUN, "round": 30, "test_loss": 0.2, "accuracy": 0.92},
            "versions": [{"gossipd": "0.1.0", "protocol": "15", "torch": "2.6"}],
            "members": {
                OTHER: {"name": EVIL, "records": 512, "left_out": ""},
                "c" * 52: {"name": "lake", "records": 0, "left_out": "its data cannot be read"},
            },
            "events": [event],
            "sent": [{"peer": OTHER, "name": "south", "what": "round", "messages": 40,
                      "bytes": 1_500_000, "first_round": 1, "last_round": 40}],
            "meter": {"right": 0.62, "error": 0.01, "members": 400, "others": 300, "messages": 2,
                      "round": 20, "run": RUN},
            "taken": [], "comparison": None,
        },
        "model.sites": {"run": RUN, "sites": [
            {**site, "peer": PEER, "name": "north", "self": True, "at_home": None},
            {**site, "peer": OTHER, "name": "south", "self": False, "at_home": mean},
        ]},
        "model.evaluate": {"round": 40, "accuracy": 0.9, "test_loss": 0.3, "samples": 100,
                           "seconds": 0.1, "figures": {}},
        "node.status": {"name": "north", "version": "0.1.0"},
        "metrics.get": {"current": train_status, "history": [row(20), row(40), row(40, merged=0)]},
        "train.status": {**train_status, "job": {"run": RUN}},
    }  # fmt: skip
    return daemon


@pytest.fixture
def report(ctl, data_dir):
    """report(*arguments): the Markdown."""

    def run(*arguments):
        code, shown, problem = ctl(
            "--data-dir", data_dir, "report", "--markdown", "--output", "-", *arguments
        )
        assert (code, problem) == (0, "")
        return shown

    return run


def sections(text):
    """The text below each heading."""
    found = re.split(r"^###? (.*)$", text, flags=re.MULTILINE)
    return dict(zip(found[1::2], found[2::2], strict=True))


def compared(last_loss=0.3, **more):
    """An answer of gossipctl compare: 100 held-out records of 50 patients."""

    def figure(value):
        return {"value": value, "low": value - 0.1, "high": value + 0.05}

    def counts(records):
        return {"records": records, "groups": records // 2, "events": records // 5, "classes": []}

    def model(auroc, records=100):
        bins = [(0.1, 0.0, 9), (0.3, 1.0, 1), (0.8, 0.5, 88), (0.9, 1.0, 2)]
        keys = "predicted", "observed", "records"
        return {
            "counts": counts(records),
            "figures": {"loss": figure(last_loss), "auroc": figure(auroc)},
            "over_alone": {"auroc": figure(auroc - 0.7)},
            "over_constant": {"auroc": figure(auroc - 0.5)},
            "roc": [[0, 0], [0.2, auroc], [1, 1]],
            "calibration": [dict(zip(keys, one, strict=True)) for one in bins],
            "picked": None,
        }

    best = model(0.88, 60) | {"round": 30, "constant": {"auroc": {"value": 0.5}}}
    return {
        "round": 40,
        "main": "auroc",
        "event": EVIL,
        "unit": "",
        "verdict": "paid",
        "chosen_on": "",
        "counts": counts(100),
        "training": counts(400),
        "grouped_by": "patient",
        "held_out_by": "digest",
        "missing": {"age": [0, 0], "weight": [40, 5]},
        "models": {"constant": model(0.5), "alone": model(0.7), "last": model(0.9), "best": best},
        **more,
    }


def test_a_report_has_each_model_with_plots_and_the_records(answers, report, ctl, data_dir):
    answers.results["job.record"]["comparison"] = compared()
    answers.results["train.status"] |= {"round": 40, "earlier_rounds": 0}
    found = sections(report())
    assert "Joining has paid" in found[FIRST]
    assert "is 0.900 (95 % interval 0.800 to 0.950) on 100 held-out records of this" in found[FIRST]
    assert "On 100 held-out records in 50 groups, with 20 events" in found["The joint model"]
    assert "| 0.900 (0.800 to 0.950) | \\+0.200 (0.100 to 0.250) |" in found["The joint model"]
    assert "after round 30, on the 60 held-out records" in found["The joint model"]
    assert "| AUROC | 0.500 | 0.880 (0.780 to 0.930) |" in found["The joint model"]
    plots = found["The joint model"]
    assert "| joint | 0.200 | 0.900 |" in plots
    assert "| joint | 0.120 | 0.100 |\n| joint | 0.802 | 0.511 |" in plots  # small bins are joined
    assert "| groups (patient) | 200 | 50 |" in found["Sites and records"]
    assert "| 80 (20.0 %) | 20 (20.0 %) |" in found["Sites and records"]
    assert "| missing: weight | 40 (10.0 %) | 5 (5.0 %) |" in found["Sites and records"]
    page = ctl("--data-dir", data_dir, "report", "--output", "-")[1]
    assert (page.count('<svg class="square"'), page.count("<script")) == (2, 0)


@pytest.mark.parametrize(
    ("more", "said"),
    [
        ({}, "20 % of the groups (patient) were held out"),
        ({"grouped_by": ""}, "different records of one person may be on both sides"),
        ({"held_out_by": "position"}, "Equal records may be on both sides"),
        ({"held_out_by": "source"}, "the test set of the data source"),
        ({"chosen_on": "other records"}, "decided when training ended"),
    ],
)
def test_the_methods_say_how_records_were_used(answers, report, more, said):
    answers.results["job.record"]["comparison"] = compared(**more)
    answers.results["train.status"] |= {"round": 40, "earlier_rounds": 0}
    assert said in sections(report())["Methods"]


@pytest.mark.parametrize("kept", [None, compared(round=39), compared(last_loss=0.31)])
def test_a_model_that_was_not_compared_is_measured_now(answers, report, monkeypatch, kept):
    now = compared()
    del now["models"]["alone"]
    now["models"]["last"]["figures"]["auroc"]["value"] = 0.876
    monkeypatch.setattr("gossipd_study.commands.comparison.joint_figures", lambda target: now)
    answers.results["job.record"]["comparison"] = kept
    answers.results["train.status"] |= {"round": 40, "earlier_rounds": 0}
    found = sections(report())
    assert "0.876" in found["The joint model"]
    assert "Joining has paid" not in found[FIRST]
    assert "ROC curve" in found["The joint model"]


def test_curves_begin_where_the_data_changed(answers, report):
    answers.results["train.status"] |= {"data_since": 20, "data_changed": "25 rows were added"}
    found = sections(report())
    assert "25 rows were added" in found[FIRST]
    assert "| 40 |" in found["Over the rounds"]
    assert "| 20 |" not in found["Over the rounds"]


def test_a_report_says_what_follows_the_records_of_all_sites(answers, report):
    job = answers.results["job.show"]["job"]
    job["training"]["passes"], job["optimizer"]["penalty"] = 30, 40.0
    summary = sections(report())["Methods"]
    assert "at least 7 optimizer steps with batches of at least 32 records" in summary
    assert "30 or more passes over all records. The L2 penalty was 40 divided by" in summary


def test_the_methods_say_how_the_model_reads_gaps_and_other_values(answers, report):
    assert "missing" not in sections(report())["Methods"]
    columns = {"age": {"kind": "number", "flag": True}, "ward": {"kind": "category"}}
    answers.results["job.show"]["job"]["data"]["columns"] = columns
    methods = sections(report())["Methods"]
    assert "typical one; a missing category" in methods
    assert "indicator for 1 of 2 input columns. A category that the job" in methods


def test_the_methods_name_the_pretrained_model(answers, report, tmp_path):
    base = tiny_bases.files_only(tmp_path / "base")
    answers.results["job.show"]["job"]["model"] |= tiny_bases.model_table(base)
    said = f"pretrained model {base.name} ({base.origin}), which was frozen and gave 16 features"
    assert said in sections(report())["Methods"].replace("\\", "")


@pytest.mark.parametrize("overlap", [False, True])
def test_the_methods_say_whether_parts_overlapped(answers, report, overlap):
    answers.results["job.show"]["job"]["partition"] |= {"kind": "ratios", "overlap": overlap}
    answers.results["job.record"]["part"] = 1
    assert ("The parts overlapped" in sections(report())["Methods"]) == overlap


def test_a_report_has_what_a_section_on_methods_needs(answers, report):
    found = sections(report())
    summary = found["Methods"]
    for words in (
        "The sites of a network trained the model mlp for classification (4 tensors, 9,610 values),"
        " with gossipd 0.1.0 and PyTorch 2.6.",
        "This site had 474 training records.",
        "Training had 40 rounds. In each, a site did 7 optimizer steps with batches of 32 records",
        "At the end, all sites took the average of their models. The job's seed is 1.",
    ):
        assert words in summary
    assert "after round 40, on 100 held-out records" in found["The joint model"]
    assert "| accuracy | 90.0 % |" in found["The joint model"]
    assert "after round 30. It was chosen on these same records" in found["The joint model"]
    assert "92.0" not in found["The joint model"]
    assert (
        "| south \\* | 360 | 40 | accuracy | – | 80.0 ± 4.0 % | 90.0 ± 2.0 %" in found["All sites"]
    )
    assert "These figures are too good" in found["All sites"]
    assert "Whether they took steps was not recorded" in found["Sites and records"]
    assert "| lake | – | its data cannot be read |" in found["Sites and records"]
    assert "| training.local\\_steps | 7 | 10 |" in found["Settings that differ from the defaults"]
    assert "training.batch" not in found["Settings that differ from the defaults"]
    assert "62 (± 2) of 100 pairs" in found["Privacy"]
    assert "| 40 | 1.5 MB |" in found["What left this machine"]
    assert "was gone without having left" in found["What happened"]
    assert "| protocol | 15 |" in found["Versions"]
    assert "[training]" in found["The whole job"]


def part(name, records, rounds, final="f" * 64):
    return {
        "name": name, "records": records, "is_exact": True, "rounds": rounds,
        "has_ended": bool(final), "model_sha256": final, "is_certified": True,
    }  # fmt: skip


@pytest.fixture
def contributions(answers):
    found = answers.results["job.record"]["contributions"] = {
        "model_sha256": "f" * 64, "is_complete": True, "gaps": [], "continues": [], "inherited": [],
        "sites": [part("north", 474, 40), part("south", 147, 8, final=""), part("x", 5, 9, "e")],
        "began_at": 1e9, "ended_at": 1e9 + 480, "seconds": 22.0,
        "own": {"is_in_model": True, "rounds": 40, "has_same_data": True},
    }  # fmt: skip
    return found


def test_who_trained_and_for_how_long_is_taken_from_the_record(contributions, report):
    found = sections(report())
    assert "3 sites trained" in found["Methods"]
    assert "The rounds took 22 s" in found["Methods"]
    for words in (
        "| south | 147 | at least 8 |",
        "The last statement is missing of south. The final weights of x differ",
        "| lake | its data cannot be read |",
    ):
        assert words in found["Sites and records"]
    assert "power of two" not in found["Sites and records"]


def test_a_report_of_a_run_without_steps_says_whose_model_it_has(contributions, answers, report):
    contributions |= {"sites": [], "continues": ["2-00"], "inherited": [part("south", 147, 40)]}
    contributions["own"] |= {"is_in_model": False, "rounds": 0}
    answers.results["job.record"]["comparison"] = compared()
    answers.results["train.status"] |= {"round": 40, "earlier_rounds": 0}
    found = sections(report())
    summary = found["Methods"]
    assert "No site took a step in this run: its model is that of run 2-00" in summary
    assert "This site's records are not in the model" in found[FIRST]
    assert "474" not in summary
    assert "| this site | today, not held out |" in found["Sites and records"]


def test_the_page_needs_nothing_else_and_names_stay_text(answers, ctl, data_dir, tmp_path):
    file = tmp_path / "ward.html"
    code, shown, _ = ctl("--data-dir", data_dir, "report", RUN, "--output", file)
    assert (code, shown.split()[0]) == (0, str(file))
    page = file.read_text()
    assert "<script" not in page
    assert EVIL in unescape(page)
    assert not re.search(r"""(src|href)=(?!"data:text/csv;)|url\(|@import""", page)
    assert page.count("<svg") == 4
    of_run = ("job.show", "job.record", "metrics.get", "model.evaluate")
    assert {given.get("run") for method, given in answers.calls if method in of_run} == {RUN}


def test_an_older_run_has_a_report_of_what_is_known(answers, report):
    refused = {"code": -32001, "message": "off: no learner", "data": {"kind": "not_training"}}
    answers.errors = {"model.evaluate": refused}
    answers.results |= {"job.record": {"comparison": None, "sent": []}, "model.sites": {}}
    answers.results["metrics.get"]["history"] = []
    found = sections(report())
    assert "The sites of a network trained the model mlp" in found["Methods"]
    assert "was trained with an earlier version of gossipd" in found[FIRST]
    assert "not evaluated for this report: off: no learner" in found["The joint model"]
    assert found.keys() == {
        FIRST, "The joint model", "Limits", "Methods", "Privacy", "What left this machine",
        "Settings that differ from the defaults", "The whole job",
    }  # fmt: skip


def test_a_private_run_says_what_its_limit_covers(answers, report, monkeypatch):
    monkeypatch.setattr("gossipd_study.report.facts.epsilons", lambda part: [1.234])
    private = table(privacy=Privacy("records", epsilon=2.0))
    answers.results["job.show"]["job"] = private
    steps = {"run": RUN, "noise": 1.5, "rate": 0.07, "steps": 280}
    answers.results["job.record"] |= {"taken": [steps], "declared": 0.5}
    found = sections(report())
    assert "Its ε covers the models that were sent, but not this report" in found[FIRST]
    assert "| limit for each record | ε = 2, δ = 1e-05 |" in found["Privacy"]
    assert "| spent on this site's records | ε = 1.73 |" in found["Privacy"]


def test_a_regression_has_its_error_in_the_units_of_the_data(answers, report):
    data = answers.results["job.show"]["job"]["data"]
    days = {"kind": "number", "unit": "days", "typical": 10.0, "spread": 5.0, "predict": True}
    columns = {"age": {"kind": "number"}, "id": {"kind": "left out"}, "days": days}
    data |= {"target": "value", "columns": columns}
    answers.results["model.evaluate"] |= {"accuracy": None, "test_loss": 0.04}
    found = sections(report())
    assert "| mean squared error (scaled) | 0.04 |" in found["The joint model"]
    assert "| root mean squared error of days | 1 days |" in found["The joint model"]
    assert "| days | number | days | 10 ± 5 | predicted |" in found["Data"]
    assert "| id | left out | – | – | – |" in found["Data"]
    assert "for regression" in found["Methods"]


def test_a_training_script_has_its_own_figures(answers, report):
    job = answers.results["job.show"]["job"]
    job["model"]["name"], job["data"]["source"] = "script", "none"
    rows = [
        row(n, accuracy_after=None, test_loss=None, reported={"dice": n / 50}) for n in (20, 40)
    ]
    answers.results["metrics.get"]["history"] = rows
    figures = {"accuracy": None, "test_loss": None, "samples": 0, "figures": {"dice": 0.81}}
    answers.results["model.evaluate"] |= figures
    answers.results["model.sites"]["sites"] = []
    described = {"run": RUN, "versions": [RUN], "row": 7, "missing": "south took no part"}
    answers.results["job.runs"] = {"runs": [described]}
    text = report()
    found = sections(text)
    assert f"Run 7 (id {RUN}), as north saw it" in text
    assert "This run is incomplete: south took no part." in found["Question and answer"]
    assert "trained a model with their own training scripts" in found["Methods"]
    assert "| dice | 0.81 |" in found["The joint model"]
    assert "**dice**\n\n| round | dice |" in found["Over the rounds"]


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["--output", "/nowhere/x"], f"cannot write {os.path.abspath('/nowhere/x')}: No such file"),
        ([], "no job yet"),
    ],
)
def test_what_cannot_be_written_is_said(answers, ctl, data_dir, arguments, problem):
    if not arguments:
        answers.results["job.show"] = {"version": 0, "job": None}
    code, _, said = ctl("--data-dir", data_dir, "report", *arguments)
    assert code in (1, 2)
    assert problem in said


def test_rounds_that_a_site_has_missed_count_if_it_has_their_model(answers, report):
    answers.results["metrics.get"]["history"] = [row(20), row(39)]
    assert "Training had 40 rounds." in sections(report())["Methods"]


def test_a_run_with_secure_aggregation_is_not_described_as_gossip(answers, report):
    said = "Others see only the sum of at least 5 members' updates."
    answers.results["job.show"]["sums"] = {"smallest": 5, "sentences": [said], "whom": ""}
    answers.results["job.record"]["sent"][0]["what"] = "share"
    found = sections(report())
    assert "secure aggregation (pairwise masks" in found["Methods"].replace("\\", "")
    assert said in found["Privacy"]
    assert "a masked slice" in found["What left this machine"]
    assert "neighbours" not in found["Methods"] + found["Privacy"]


def test_results_and_report_have_the_same_statistics(answers, report, ctl, data_dir, tmp_path):
    asked = {"only": True, "table_one": True, "curves": True, "curves_by": "ward"}
    found = site_tables.answer(tmp_path, site_tables.cohort(), "cox", **asked)
    answers.results["job.show"]["job"]["statistics"] = asked
    answers.results["job.results"] = asdict(found) | {"sites": ["A", "\x1b[2J"], "masked": False}
    for text in (report(), ctl("--data-dir", data_dir, "results")[1]):
        for part in ("240 records at A", "Table 1", "hazard ratio", "at risk", "Log-rank", "Efron"):
            assert part in text
        assert f"{found.regression[0].ratio:.4f}" in text
        assert "\x1b" not in text
        assert "joint model" not in text


def test_a_study_is_reported_like_a_paper(answers, report, ctl, data_dir, tmp_path):
    asked = {"table_one": True, "curves": True, "curves_by": "ward"}
    found = asdict(site_tables.answer(tmp_path, site_tables.cohort(), "cox", **asked))
    figures = {"c_index": Figure(0.7, 0.6, 0.8)}
    found["evaluation"] = StudyEvaluation("held-out", 48, 48, "c_index", figures=figures).to_json()
    job = answers.results["job.show"]["job"]
    job |= {"statistics": asked, "study": {"title": EVIL, "purpose": EVIL}}
    job["data"]["columns"] = {"ward": {"description": "unit", "labels": {"south": EVIL}}}
    answers.results["job.results"] = found | {"sites": ["A", "B", "C"], "masked": True}
    text = report()
    assert re.findall(r"(?m)^## (.*)", text) == [
        FIRST, "Sites and records", "Table 1", "The joint model", "Cox regression of ill=yes",
        "Kaplan-Meier curves by unit", "Limits", "Methods",
    ]  # fmt: skip
    assert "0.800) on 48 held-out records of 3 sites" in sections(text)[FIRST]
    assert "alert" in sections(text)["Table 1"]
    assert "tensors" not in text.partition("## Methods")[0]
    page = ctl("--data-dir", data_dir, "report", "--output", "-")[1]
    assert "<script" not in page
    assert page.count("<table") == page.count("Save as CSV")
    assert (page.count('<td class="forest"'), page.count("line faint")) == (
        len(found["regression"]),
        3,
    )


def test_an_unfinished_run_says_so_beside_its_answer(answers, report):
    answers.results["job.show"]["job"]["training"]["rounds"] = 900
    assert "of the 900 planned rounds" in sections(report())[FIRST]


def test_results_say_what_they_wait_for(answers, ctl, data_dir):
    answers.results["job.results"] = {"records": None, "state": "waiting", "reason": "B is away"}
    assert "no results yet: B is away." in ctl("--data-dir", data_dir, "results")[1]


def test_likely_codes_for_missing_values_are_on_the_first_screen_without_counts(answers, report):
    answers.results["job.record"]["notes"] = [f"age: {about_codes({-9.0: 1, 999.0: 2})}; if so"]
    assert "real values: -9 and 999 in age." in sections(report())[FIRST]
