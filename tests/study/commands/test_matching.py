"""`gossipd data check` proposes a matching, and stores it where the daemon reads it."""

import argparse
import os
import pkgutil
import re
import tomllib
from pathlib import Path

import pytest

from cli import gossipd
from daemon.config.matchings import with_matching
from daemon.config.remembered import recall, remember
from gossipd_study.commands import data, prediction
from learner.data.tables.matching import fit
from learner.data.tables.source import opened
from learner.job import columns
from learner.job.columns import OwnTable
from learner.job.proposal import unconfirmed
from learner.schema import SchemaError

JOB = """\
name = "ward"
[data.columns]
weight = {unit = "kg", typical = 70, spread = 10, description = "on admission"}
ill = {kind = "yes/no", predict = true}
"""
MATCHING = {"names": {"weight": "Gewicht (g)", "ill": "krank"}, "factors": {"weight": 0.001}}
MATCHING |= {"headings": MATCHING["names"], "units": {"weight": "g"}}


@pytest.fixture
def check(tmp_path_factory, monkeypatch, capsys):
    tmp_path = tmp_path_factory.mktemp("m")  # short: a Unix socket's name holds 103 bytes
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME"):
        monkeypatch.setenv(name, str(tmp_path / name))
    monkeypatch.setattr(data, "look", lambda asked: pkgutil.resolve_name(asked.answered_by)(asked))
    Path("job.toml").write_text(JOB)
    Path("a.csv").write_text("Gewicht (g);krank\n60000;ja\n80000;nein\n")

    def run(*flags):
        status = gossipd.main(["data", "check", "a.csv", "--job", "job.toml", *flags])
        return status, "".join(capsys.readouterr())

    return run


def start(file=None):
    return recall(file, flags={}, environ=os.environ)


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize(
    ("file", "old", "new"), [("job.toml", '"kg"', '"mg"'), ("a.csv", "(g)", "(mg)")]
)
def test_only_the_matching_that_was_shown_is_accepted(check, is_named, file, old, new):
    def suggested():
        flags = re.search(r"add (--accept --shown \w+)", check()[1])[1].split()
        return flags if is_named else ["--accept"]

    flags = suggested()
    Path(file).write_text(Path(file).read_text().replace(old, new))
    status, output = check(*flags)
    assert status == 1
    assert "changed after you looked" in output
    assert not start().config.data.matchings
    assert "wrote the matching" in check(*suggested(), "--factor", "weight=0.002")[1]


def test_a_matching_holds_once_accepted_and_only_for_its_job_and_table(check):
    status, said = check()
    assert status == 1
    assert "on admission" in said
    assert "multiply by 0.001" in said
    assert not start().config.data.matchings
    assert check("--accept")[0] == check()[0] == 0
    assert start().config.own_table("ward")["matching"] == MATCHING
    assert not start().config.own_table("other")["matching"]
    Path("a.csv").write_text("weight,ill\n60,yes\n80,no\n")
    status, said = check()
    assert status == 0
    assert "is for another table" in said


def test_the_file_of_the_last_start_gets_the_corrected_matching(check):
    (file := Path("gossipd.toml")).write_text("# ours\n[data]\ndecimal = ','\n")
    assert "gossipd.toml is not read" in check()[1]
    start().config.data_dir.mkdir(parents=True)
    remember(start(file))
    assert "is not read" not in check("--accept")[1]
    assert check("--match", "ill:yes=nein", "--match", "ill:no=ja", "--accept")[0] == 0
    values = {"values": {"ill": {"yes": "nein", "no": "ja"}}}
    assert tomllib.loads(file.read_text("utf-8"))["data"]["matchings"] == {
        "ward": MATCHING | values
    }
    file.unlink()
    assert "is gone" in check("--factor", "weight=0.0011", "--accept")[1]
    assert not file.exists()


@pytest.mark.parametrize(
    "flag",
    ["--match=wieght=x", "--match=ill:yes", "--match=ill=", "--match=ill=x", "--factor=weight=nan"],
)
def test_a_wrong_flag_writes_nothing(check, flag):
    assert check(flag, "--accept")[0] == 2
    assert not start().config.data.matchings


@pytest.mark.parametrize(
    "text",
    [
        "[data]\r\nsource = 'a.csv'\r\n[node]\r\nname = 'a'",
        "data.source = 'a.csv'",
        "[data]\nmatchings = {}",
        "[data]\n[node]\n[data.matchings.b.names]\nx = 'y'\n[share]",
    ],
)
def test_other_settings_and_comments_stay(tmp_path, text):
    (file := tmp_path / "a.toml").write_bytes(f"# ours\n{text}".encode())
    wanted, job = tomllib.loads(text), 'a."b"'
    for matching in (MATCHING, {"names": {"a]\n": "ü"}}):
        file.write_bytes(with_matching(file, job, matching).encode())
        wanted["data"].setdefault("matchings", {})[job] = matching
        assert tomllib.loads(file.read_text("utf-8")) == wanted
    assert file.read_text().startswith("# ours")


def test_what_cannot_be_edited_or_read_is_named(check):
    (file := Path("a.toml")).write_text("data = {decimal = ','}")
    assert "by hand" in check("--config", "a.toml", "--accept")[1]
    file.write_text("[data.matchings.ward.factors]\nweight = 0")
    with pytest.raises(SchemaError, match=r"data\.matchings\.ward\.factors\.weight"):
        start(file)


def test_boxes_and_units_are_compared_by_the_dictionary(check):
    box = 'c___{} = {{kind = "yes/no", description = "Has: {}"}}\n'
    Path("job.toml").write_text(JOB + box.format(1, "Gout") + box.format(2, "CKD"))
    Path("a.csv").write_text("weight,ill,Gout,CKD\n60,1,0,1\n80,0,1,0\n")
    assert check()[1].count("is it your") == 2
    Path("a.csv").write_text("weight,ill,c___1,c___2\n60,1,0,1\n80,0,1,0\n")
    Path("d.csv").write_text(
        "field_name,field_type,field_label,select_choices_or_calculations,field_note\n"
        'c,checkbox,Has,"1, CKD | 2, Gout",\nweight,text,at discharge,,in cm; 999 = unknown\n'
    )
    status, said = check("--codebook", "d.csv")
    assert status == 1
    assert "warning: weight: 'at discharge' here" in said
    assert "warning: weight: in cm here, in kg" in said
    assert check("--codebook", "d.csv", "--accept")[0] == check("--codebook", "d.csv")[0] == 0
    assert start().config.data.matchings["ward"]["names"] == {"c___1": "c___2", "c___2": "c___1"}


def test_far_numbers_are_a_warning_until_confirmed(check):
    Path("a.csv").write_text("weight,ill\n" + "40,yes\n48,no\n" * 10)
    assert "warning: weight: about 44 here" in check()[1]
    assert "warning:" not in check("--factor", "weight=1")[1]


def test_a_list_of_labels_is_shown_and_matched(check):
    label = '{} = {{kind = "yes/no", predict = true, listed_in = "found"}}\n'
    Path("job.toml").write_text(JOB.partition("ill")[0] + label.format("A") + label.format("B"))
    Path("a.csv").write_text("weight,Befund\n60,A|C\n80,A\n")
    assert "a list of A, B" in check()[1]
    assert check("--match", "found=Befund", "--match", "found:B=C", "--accept")[0] == 0
    assert "is not used" not in check()[1]


@pytest.mark.usefixtures("check")
@pytest.mark.parametrize(("version", "missing"), [(4, {"weight": [999]}), (3, {})])
def test_predict_reads_the_file_of_the_last_start_for_new_models(monkeypatch, version, missing):
    monkeypatch.setattr(
        "gossipd_study.commands.model_code.facts_in", lambda _: {"preparation": version}
    )
    (file := Path("a.toml")).write_text("[data.missing]\nweight = [999]\n")
    start().config.data_dir.mkdir(parents=True)
    remember(start(file))
    flags = argparse.Namespace(file=file, config=None, data_dir="", missing=[], date_numbers=[])
    assert prediction.own_table_for(flags)["missing"] == missing


def test_a_table_that_fits_without_the_proposal_passes(check):
    Path("job.toml").write_text(JOB + 'ward = {kind = "category", values = ["surgery", "left"]}\n')
    Path("a.csv").write_text(
        "weight,ill,ward\n" + "60,1,surgery\n80,0,surgery\n" * 5 + "70,0,links\n"
    )
    status, output = check()
    assert status == 0
    assert "proposed:" in output
    assert "links (1 row) is not in the job, and kept apart from its values" in output
    assert not start().config.data.matchings


def test_a_similar_name_is_only_asked_about(check):
    Path("a.csv").write_text("weight_loss,ill\n60,yes\n80,no\n")
    status, output = check("--accept")
    assert status == 1
    assert "--match weight=weight_loss" in output
    assert not start().config.data.matchings


def test_the_matching_has_all_that_the_accepted_check_used(check):
    Path("a.csv").write_text("weight;ill\n60,500;yes\n80,250;no\n999;no\n")
    status, accepted = check("--decimal", ",", "--missing", "weight=999", "--accept")
    assert status == 0
    assert "weight (1)" in accepted
    status, later = check()
    assert status == 0
    assert later in accepted
    assert start().config.data.matchings["ward"]["notation"] == {"decimal": ","}


@pytest.mark.parametrize(
    ("heading", "cell", "weight"),
    [("Weight (lb)", "100", 45.3592), ("weight (kg)", "100", 100), ("weight", "100", None)],
)
def test_a_factor_holds_only_for_the_heading_that_it_saw(check, heading, cell, weight):
    Path("a.csv").write_text("weight (lb),ill\n130,yes\n170,no\n")
    assert check("--accept")[0] == 0
    Path("a.csv").write_text(f"{heading},ill\n{cell},yes\n{cell},no\n")
    own = OwnTable(**start().config.own_table("ward"))
    fitted = fit(opened("a.csv", own), columns.read(tomllib.loads(JOB)["data"]["columns"]), own)
    if weight:
        assert not fitted.problems
        assert fitted.values["weight"][0] == pytest.approx(weight)
    else:
        assert "your matching is for 'weight (lb)'" in str(fitted.problems[0])
        assert [check()[0], check("--accept")[0], check()[0]] == [1, 0, 0]
        assert not start().config.own_table("ward")["matching"]


def test_a_factor_holds_only_for_the_unit_that_it_saw(check):
    Path("a.csv").write_text("weight,ill\n130,yes\n170,no\n")
    assert check("--factor", "weight=0.45", "--accept")[0] == 0
    Path("a.csv").write_text("weight,ill\n60 kg,yes\n80 kg,no\n")
    status, output = check()
    assert status == 1
    assert "this column is in kg" in output


def test_a_matching_of_0_3_0_applies_and_its_guesses_are_confirmed_singly(check):
    file = Path("a.toml")
    file.write_text('[data.matchings.ward.names]\nweight = "v7"\nill = "krank"\n')
    Path("a.csv").write_text("v7,krank\n60,ja\n80,nein\n")
    status, output = check("--config", "a.toml", "--accept")
    assert status == 0
    assert "confirm it with --match weight=v7 --accept" in output
    assert unconfirmed(start(file).config.data.matchings["ward"]) == ["weight"]
    assert "a guess" not in check("--config", "a.toml", "--match", "weight=v7", "--accept")[1]
    assert not unconfirmed(start(file).config.data.matchings["ward"])
