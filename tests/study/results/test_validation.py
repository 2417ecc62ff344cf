"""A model's validation and its answer for one record, against scikit-learn and lifelines."""

import json

import numpy
import pandas
import pytest
import torch
from PIL import Image
from safetensors.torch import save_file
from sklearn import metrics

import gossipd
from gossipd.tasks.scoring import Predictions
from gossipd_study.answer.outcome_words import outcome_of, risk_text, within
from gossipd_study.drafts.proposals.previews import show_data
from gossipd_study.model_questions import DescribeModel, PredictRecord, UsedModel, Validate
from gossipd_study.page.drawing import DrawValidation
from gossipd_study.questions import ShowData
from gossipd_study.report.pictures import draw_validation
from gossipd_study.results import one_record
from gossipd_study.results.model_inputs import describe
from gossipd_study.results.validation import figures
from gossipd_study.results.validation.answer import validate
from learner.data import sources
from learner.data.held_out import history
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table
from learner.protocol.messages import Configure, Export
from learner.session import Session

RUN = "3-0123456789abcdef"
INPUTS = {"age": {"typical": 60, "spread": 10}, "marker": {"typical": 5}}
STATUS = {"status": {"kind": "category", "values": ["dead", "living"], "predict": True}}
DAYS = {"predict": True, "unit": "days", "typical": 700, "spread": 400}
SURVIVAL = {"status": STATUS["status"] | {"events": ["dead"]}, "days": DAYS}


def ward(seed, count=150):
    draw = numpy.random.default_rng(seed)
    age = draw.normal(60, 10, count).round(2)
    death = draw.exponential(1500 * numpy.exp((60 - age) / 15))
    end = draw.uniform(300, 1700, count)
    columns = {
        "patient": [f"P{number}" for number in range(count)],
        "age": age,
        "marker": draw.normal(5, 1, count).round(2),
        "status": numpy.where(death < end, "dead", "living"),
        "days": numpy.ceil(numpy.minimum(death, end) / 73) * 73,  # with ties, also at whole years
        "stage": draw.choice(["early", "late", "middle"], count),
    }
    return pandas.DataFrame(columns)


def export(folder, data, source):
    job = job_from_table({"model": {"options": {"hidden": []}}, "data": data}, source="the job")
    command = Configure(job.to_json(), source, "", 0, str(folder / RUN), False, 1)
    file = str(folder / "model.safetensors")
    Session(command, lambda working: None).export(Export(file), b"")
    return UsedModel(file)


def model_of(folder, outcome):
    ward(0).to_csv(folder / "ward.csv", index=False)
    return export(folder, {"columns": INPUTS | outcome}, f"csv:{folder}/ward.csv")


def validated(model, table, own=None, **more):
    table.to_csv(f"{model.file}.csv", index=False)
    result = validate(Validate(model, f"{model.file}.csv", own or {}, **more))
    json.dumps(result, allow_nan=False)
    assert "<h2>Result" in draw_validation(DrawValidation(result, {"signed_by": []}, ""))
    return result


def predicted(model, table):
    return pandas.DataFrame(gossipd.load(model.file).predict(table))


def test_two_classes_under_other_headings_and_codes(tmp_path):
    model = model_of(tmp_path, STATUS)
    table = ward(1)
    foreign = table.replace({"dead": "X", "living": "Y"}).rename(columns={"status": "Ende"})
    foreign.loc[0, "Ende"] = ""
    with pytest.raises(LearnerError, match="do not fit yet: status"):
        validated(model, foreign)
    own = {"names": {"status": "Ende"}, "values": {"status": {"dead": "X", "living": "Y"}}}
    result = validated(model, foreign, own)
    risks = predicted(model, table)["dead"][1:]
    is_dead = table["status"][1:] == "dead"
    assert (result["records"], result["overlap"]) == (149, None)
    assert "Records that are left out for lack of an outcome: 1" in result["notes"]
    expected = {
        "auroc": metrics.roc_auc_score(is_dead, risks),
        "brier": metrics.brier_score_loss(is_dead, risks),
        "sensitivity": metrics.recall_score(is_dead, risks > 0.5),
    }
    for name, value in expected.items():
        assert result["figures"][name]["value"] == pytest.approx(value, abs=1e-6)
    (answer,) = result["answers"]
    curve = metrics.roc_curve(is_dead, risks, drop_intermediate=False)[:2]
    numpy.testing.assert_allclose(numpy.transpose(answer["roc"]), curve)
    lowest = answer["calibration"][0]
    rows = risks.nsmallest(lowest["records"]).index
    assert lowest["predicted"] == pytest.approx(risks[rows].mean())
    assert lowest["observed"]["value"] == pytest.approx(is_dead[rows].mean())


def test_three_classes(tmp_path):
    stage = {"kind": "category", "values": ["early", "late", "middle"], "predict": True}
    model = model_of(tmp_path, {"stage": stage})
    result = validated(model, ward(1))
    expected = metrics.roc_auc_score(ward(1)["stage"], predicted(model, ward(1)), multi_class="ovr")
    assert result["figures"]["auroc"]["value"] == pytest.approx(expected)
    areas = [metrics.auc(*numpy.transpose(answer["roc"])) for answer in result["answers"]]
    assert numpy.mean(areas) == pytest.approx(expected)


@pytest.mark.parametrize("never_negative", [False, True])
def test_numbers(tmp_path, never_negative):
    model = model_of(tmp_path, {"days": DAYS | {"never_negative": never_negative}})
    result = validated(model, ward(1))
    pair = ward(1)["days"], predicted(model, ward(1))["days"]
    assert result["figures"]["r2"]["value"] == pytest.approx(metrics.r2_score(*pair), abs=1e-5)
    error = result["figures"]["mean_absolute_error"]["value"]
    assert error == pytest.approx(metrics.mean_absolute_error(*pair))
    assert result["answers"][0]["overall"]["observed"]["value"] == pytest.approx(pair[0].mean())
    (sentence,) = one_record.answer(PredictRecord(model, {"age": "60"}))["sentences"]
    assert sentence.endswith(" days.")


def test_times_to_an_event(tmp_path):
    lifelines = pytest.importorskip("lifelines")
    model = model_of(tmp_path, SURVIVAL)
    table = ward(1)
    result = validated(model, table)
    risks = predicted(model, table)["risk by 1095 days"]
    days = table["days"]
    is_dead = table["status"] == "dead"
    expected = lifelines.utils.concordance_index(days, -risks, is_dead)
    assert result["figures"]["c_index"]["value"] == pytest.approx(expected)
    answer = result["answers"][0]
    assert answer["name"] == "death within three years"
    curve = lifelines.KaplanMeierFitter().fit(days, is_dead)
    observed = answer["overall"]["observed"]
    assert observed["value"] == pytest.approx(1 - curve.predict(1095))
    ends = sorted(1 - curve.confidence_interval_.loc[1095])
    assert [observed["low"], observed["high"]] == pytest.approx(ends, abs=0.02)

    followed = lifelines.KaplanMeierFitter().fit(days - is_dead / 2, ~is_dead)
    is_case = is_dead & (days <= 1095)
    weights = numpy.where(is_case, 1 / followed.predict(days - 1).to_numpy(), days >= 1095)
    area = metrics.roc_auc_score(is_case, risks, sample_weight=weights)
    assert metrics.auc(*numpy.transpose(answer["roc"])) == pytest.approx(area)

    brief = validated(model, table[days < 1000])
    assert brief["answers"][0]["name"] == "death within two years"
    assert "to judge death within three years" in " ".join(brief["notes"])


def test_the_interval_of_an_observed_risk_covers_the_true_one():
    draw = numpy.random.default_rng(0)
    covered = 0
    for _ in range(200):
        death = draw.exponential(1, 40)
        end = draw.uniform(0.2, 3, 40)
        y = torch.tensor(numpy.stack([numpy.minimum(death, end), death < end], 1))
        observed = figures.of_risk_by("", Predictions(torch.zeros(40), y), 1)["overall"]["observed"]
        covered += observed["low"] <= 1 - numpy.exp(-1) <= observed["high"]
    assert 184 <= covered <= 198


def test_a_long_roc_curve_keeps_its_area():
    table = ward(1, 5000)
    cases = torch.tensor((table["status"] == "dead").tolist())
    curve = figures.roc(torch.tensor(table["age"].tolist()), cases, ~cases)
    assert len(curve) < 510
    expected = metrics.roc_auc_score(cases, table["age"])
    assert metrics.auc(*numpy.transpose(curve)) == pytest.approx(expected, abs=1e-3)


def test_overlap_groups_and_few_records(tmp_path):
    columns = INPUTS | STATUS | {"patient": {"kind": "group"}}
    model = model_of(tmp_path, columns)
    data = job_from_table({"data": {"columns": columns}}, source="the job").data
    (records,) = sources.read(f"csv:{tmp_path}/ward.csv", data, "").records
    sides = numpy.repeat(numpy.uint8([history.TRAINING, history.HELD_OUT]), [120, 30])
    history.write(tmp_path / RUN, history.History(sides, records.keys))
    folders = [str(tmp_path / RUN)]
    new = validated(model, ward(1), run_folders=folders)
    mixed = validated(model, pandas.concat([ward(1), ward(0)[::-1]]), run_folders=folders)
    assert (new["overlap"], mixed["overlap"]) == (0, 120)
    without_marker = validated(model, ward(0).assign(marker=None), run_folders=folders)
    assert without_marker["overlap"] is None
    repeated = validated(model, pandas.concat(4 * [ward(1)]))
    assert repeated["figures"]["auroc"] == pytest.approx(new["figures"]["auroc"])
    assert "too few for an interval" in validated(model, ward(1)[:8])["sentences"][1]
    assert "There is no AUROC" in validated(model, ward(1)[:1])["sentences"][0]


def test_one_record_is_answered_in_words(tmp_path):
    model = model_of(tmp_path, SURVIVAL)
    assert [field["name"] for field in describe(DescribeModel(model.file))["fields"]] == [*INPUTS]
    answer = one_record.answer(PredictRecord(model, {"age": "70", "marker": ""}))
    risk = gossipd.load(model.file).predict({"age": 70})["risk by 1095 days"]
    assert answer["sentences"][0] == f"The risk of death is {100 * risk:.0f} % within three years."
    assert answer["warnings"][0].startswith("Not given: marker.")
    assert "age is far" in one_record.answer(PredictRecord(model, {"age": "700"}))["warnings"][0]
    for record, reason in (({}, "is empty"), ({"age": "old"}, "age"), ({"ag": "1"}, "no column")):
        with pytest.raises(LearnerError, match=reason):
            one_record.answer(PredictRecord(model, record))


@pytest.mark.parametrize("name", ["net.py:make", "net:make"])
def test_the_code_of_a_file_is_not_run(tmp_path, monkeypatch, name):
    code = "raise SystemExit('the code has run')"
    (tmp_path / "net.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    facts = {"model": {"name": name}, "shape": [2], "job": {"model": {"code": code}}}
    model = UsedModel(str(tmp_path / "model.safetensors"))
    save_file({}, model.file, {"gossipd.inputs": json.dumps(facts | {"columns": INPUTS | STATUS})})
    assert "never run here" in describe(DescribeModel(model.file))["obstacle"]
    with pytest.raises(LearnerError, match="never run here"):
        one_record.answer(PredictRecord(model, {"age": "70"}))
    with pytest.raises(LearnerError, match="never run here"):
        validated(model, ward(1))
    with pytest.raises(LearnerError, match="is no model"):
        describe(DescribeModel(str(tmp_path / "net.py")))


def test_folders_of_pictures_are_matched_to_classes(tmp_path):
    draw = numpy.random.default_rng(0)
    for folder, count in (("a/ill", 6), ("a/well", 6), ("b/gesund", 8), ("b/krank", 4)):
        (tmp_path / folder).mkdir(parents=True)
        for number in range(count):
            pixels = draw.integers(0, 255, (8, 8, 3), numpy.uint8)
            Image.fromarray(pixels).save(tmp_path / folder / f"{number}.png")
    data = {"classes": ["ill", "well"], "image_size": 8}
    job = job_from_table({"data": data}, source="the job")
    source = f"folder:{tmp_path}/b"
    (column,) = show_data(ShowData(source, job.to_json(), {})).match["columns"]
    assert "“gesund”, “krank”" in column["problems"][0]
    own = {"values": {"class folders": {"ill": "krank", "well": "gesund"}}}
    shown = show_data(ShowData(source, job.to_json(), own))
    assert shown.match["fits"]
    read = sources.read(source, job.data, "", own=OwnTable(matching=shown.matching))
    assert (read.names, read.y.bincount().tolist()) == (("ill", "well"), [4, 8])
    model = export(tmp_path, data, f"folder:{tmp_path}/a")
    (answer,) = validate(Validate(model, f"{tmp_path}/b", own))["answers"]
    assert answer["overall"]["observed"]["value"] == pytest.approx(4 / 12)


@pytest.mark.parametrize(
    ("name", "column", "event"),
    [
        ("Status", {"events": ["Dead"]}, "death"),
        ("Status", {"events": ["D"]}, "“Status = D”"),
        ("Status", {"events": ["2", "relapse"], "labels": {"2": "died"}}, "death or “relapse”"),
        ("stroke", {"events": ["yes"]}, "“stroke”"),
    ],
)
def test_the_outcome_names_the_event(name, column, event):
    assert outcome_of({name: column}) == f"the time to {event}"


def test_outcomes_times_and_risks_in_words():
    assert outcome_of(STATUS) == "death"
    assert within(12, "months") == "within one year"
    assert within(90, "days") == "within 90 days"
    assert within(0.5, "years") == "within 0.5 years"
    assert [*map(risk_text, (0.001, 0.6759, 0.999))] == ["less than 1 %", "68 %", "more than 99 %"]


def test_a_validation_computes_on_the_device_that_it_is_given(tmp_path):
    with pytest.raises(LearnerError, match="no working cuda:99"):
        validated(model_of(tmp_path, STATUS), ward(1), device="cuda:99")
