"""The methods behind the page's steps. Child processes and the node's renewal are left out."""

import json
import os
import random
import re
import secrets
import subprocess
import textwrap

import pytest
import trio
from PIL import Image

from cli.control.approval import consent
from daemon.api.methods import declared
from daemon.config.remembered import recall, remember, remember_also
from daemon.control.errors import RpcError
from daemon.previews import preview
from gossipd_study.api.steps import data, working
from gossipd_study.application import steps_of
from gossipd_study.extension import study_run
from gossipd_study.page.steps.answer import beside_answer
from gossipd_study.page.steps.state import Steps
from learner import programs
from learner.data.tables.picture_paths import Finder

COMMAND = r"gossipctl\b|gossipd (?:init|start|data|manual)\b|(?<![\w-])--[a-z]{3}"
STUDY = {"outcome": "disease", "title": "Hearts", "sites": ["North", "South", "West"]}
ILL = {"disease": {"heading": "Spalte 4", "values": {"yes": "K", "no": "G"}}}


@pytest.fixture(autouse=True)
def in_process(monkeypatch, tmp_path):
    async def ask(question):
        await trio.sleep(1)
        with programs.prepared(question) as call:
            said = programs.reply(programs.function_named(question.answered_by), call.stdin)
        return programs.answer_in(subprocess.CompletedProcess([], 0, said), question)

    async def renewed(node):
        return node

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(working, "ask", ask)
    monkeypatch.setattr(data, "renewed", renewed)


def ward(*, german=False):
    draw = random.Random(1)
    lines = [
        "Alter;sex;Cholesterin (mmol/l);Spalte 4" if german else "age,sex,chol (mg/dl),disease"
    ]
    for row in range(60):
        age, chol = (round(draw.gauss(55, 9)), round(draw.gauss(250, 40))) if row else (63, 232)
        is_male, is_ill = row % 3 == 0, row % 4 == 0
        if german:
            cells = age, "männlich" if is_male else "weiblich", f"{chol / 38.665:.2f}", "GK"[is_ill]
            lines.append(";".join(map(str, cells)).replace(".", ","))
        else:
            lines.append(f"{age},{'male' if is_male else 'female'},{chol},{('no', 'yes')[is_ill]}")
    return "\n".join(lines)


def place(peer, name, upload=""):
    upload = upload or secrets.token_hex(16)
    file = steps_of(peer.node).uploads.place(upload, name)
    file.parent.mkdir(parents=True, exist_ok=True)
    return upload, file


async def choose(peer, text):
    upload, file = place(peer, "ward.csv")
    file.write_text(text, "utf-8")
    return await peer.call("steps.choose", upload=upload)


async def founder(start, **form):
    peer = await start("a")
    await choose(peer, ward())
    await peer.call("steps.submit", form=STUDY | form)
    await peer.until(lambda: peer.progress.start.roster and peer.progress.start.roster[0].peer)
    return peer


async def step(peer):
    return (await peer.call("steps.status"))["step"]


async def field(peer, method, **params):
    with pytest.raises(RpcError) as caught:
        await peer.call(method, **params)
    assert not re.search(f"{COMMAND}|uploads", str(caught.value))
    return caught.value.data["field"]


async def test_a_founder_corrects_and_describes_the_columns_of_a_study(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        assert await step(a) == "start"
        assert (await choose(a, ward()))["file"]["rows"][0] == ["63", "male", "232", "yes"]
        assert await field(a, "steps.draft") == await step(a) == "outcome"
        found = await a.call("steps.draft", form=STUDY | {"kinds": {"age": "left out"}})
        assert found["draft"]["account"] == ["columns not used: age – as you have chosen"]
        assert await step(a) == "columns"
        labels = {"sex": {"male": "men", "rare": "one patient"}}
        await a.call("steps.save", form={"descriptions": {"chol (mg/dl)": "fat"}, "labels": labels})
        assert Steps(a.config.data_dir).state == steps_of(a.node).state

        await a.call("steps.submit", form={"secure_aggregation": True, "statistics": True})
        job = a.job.posted.job
        assert (job.study.title, job.peers_needed, job.has_statistics) == ("Hearts", 3, True)
        assert job.data.columns["chol"]["description"] == "fat"
        assert job.data.columns["sex"]["labels"] == {"male": "men"}
        assert not re.search(r"uploads|\bward", job.to_json())
        assert a.job.board.limits.only_masked
        await choose(a, ward())
        with pytest.raises(RpcError, match="in a study already"):
            await a.call("steps.submit")


@pytest.mark.parametrize(
    "form",
    [
        {"title": " "},
        {"sites": ["North", "north"]},
        {"sites": ["", "South", "West"]},
        {"epsilon": 1e-9},
        {"epsilon": "three"},
        {"statistics": True, "epsilon": 3},
        {"secure_aggregation": True, "sites": ["North", "South"]},
        {"events": [], "outcome": "sex", "time": "age"},
        {"kinds": {"sex": "number"}},
        {"base": "a/folder"},
    ],
)
async def test_a_mistake_names_its_field(peers, form):
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, ward())
        assert await field(a, "steps.submit", form=STUDY | form) == next(iter(form))
        assert a.job.posted is None


async def test_a_file_that_does_not_tell_its_notation_asks_for_it(peers):
    async with peers() as start:
        a = await start("a")
        found = (await choose(a, "dose\till\n7,499\tyes\n6,123\tno\n"))["file"]
        assert found["field"] == "decimal"
        assert found["problem"].endswith("7499 or have decimal places; choose the decimal mark")
        found = (await a.call("steps.match", reading={"decimal": ","}))["file"]
        assert found["rows"][0] == ["7.499", "yes"]


async def test_a_study_of_pictures_reads_no_settings_in_their_folder(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        upload, file = place(a, "scans/gossipd.toml")
        file.write_text('[data]\nsource = "digits"')
        for n in range(40):
            file = place(a, f"scans/{('cat', 'dog')[n % 2]}/{n}.png", upload)[1]
            Image.frombytes("L", (16, 16), random.Random(n).randbytes(256)).save(file)
        found = await a.call("steps.choose", upload=upload)
        assert found["file"]["classes"] == {"cat": 20, "dog": 20}
        await a.call("steps.submit", form=STUDY | {"outcome": "", "pretrained": False})
        assert a.node.config.data.source == f"folder:{file.parents[1]}"
        found = (await a.call("steps.choose", upload=upload))["match"]
        assert (found["summary"], found["notes"]) == ("40 pictures can be used.", [])
        assert await field(a, "steps.match", reading={"sheet": "../../other.csv"}) == "sheet"
        assert not (await choose(a, ward()))["match"]["fits"]


async def test_an_invitation_stays_the_same_until_it_is_used_or_the_address_changes(peers):
    async with peers(certified=True) as start:
        a = await founder(start)
        south, west = (await a.call("steps.invite", address="127.0.0.1"))["invitations"]
        assert "gossipd open" in south["text"]
        assert (await a.call("steps.invite"))["invitations"] == [south, west]
        assert await field(a, "steps.invite", address="my machine") == "address"
        await start("b", ticket=south["text"])
        (new,) = (await a.call("steps.invite", address="localhost"))["invitations"]
        assert (new["site"], new["ticket"] == west["ticket"]) == ("West", False)


async def test_a_pasted_mail_shows_the_study_and_keeps_its_ticket(peers, monkeypatch):
    async with peers(certified=True) as start, peers(certified=True) as start_alone:
        a, b = await founder(start, purpose="Why not"), await start_alone("b")
        monkeypatch.setattr(data, "ask_for_job", lambda *_: preview(a.catalogue, "", "id"))
        mail = (await a.call("steps.invite", address="127.0.0.1"))["invitations"][0]["text"]
        assert await field(b, "steps.ticket", text=mail[:200]) == "ticket"
        await b.call("steps.ticket", text="\n> ".join(textwrap.wrap(mail, 60)))
        study = (await b.call("steps.status"))["study"]
        assert (study["asker"], study["purpose"], await step(b)) == ("North", "Why not", "data")
        assert (await b.call("steps.status"))["site"] == "South"
        assert (await choose(b, ward(german=True)))["match"]

        readable = [n for n, one in declared().items() if n.startswith("steps.") and one.read_only]
        said = json.dumps([await peer.call(name) for peer in (a, b) for name in readable])
        assert not re.search("gossipd-ticket|weiblich", said)
        for before in ("data", "start"):
            await b.call("steps.cancel")
            assert await step(b) == before
        assert not [*steps_of(b.node).uploads.folder.glob("*/*")]


async def test_a_file_in_the_studys_unit_gets_no_factor_of_an_earlier_file(peers):
    async with peers(certified=True) as start:
        await founder(start)
        b = await start("b", site="South")
        await b.until(lambda: b.job.posted)
        await choose(b, ward(german=True).replace("Cholesterin", "chol"))
        assert (await b.call("steps.match", columns=ILL))["match"]["rows"][0][1] == "231.99"
        await b.call("steps.use")
        assert (await choose(b, ward()))["match"]["rows"][0][1] == "232"


async def test_a_partner_matches_names_values_and_units_once(peers):
    async with peers(certified=True) as start:
        await founder(start)
        b = await start("b", site="South")
        await b.until(lambda: b.job.posted)
        assert await step(b) == "data"
        found = (await choose(b, ward(german=True)))["match"]
        assert not re.search(rf"{COMMAND}|\[data", json.dumps(found))
        assert await field(b, "steps.use") == "upload"
        assert await field(b, "steps.match", columns={"chol": {"factor": 0}}) == "columns.chol"
        assert await field(b, "steps.match", reading={"codebook": "a.csv"}) == "codebook"
        chol = next(column for column in found["columns"] if column["name"] == "chol")
        assert (chol["heading"], "is it your 'Cholesterin" in chol["notes"][0]) == ("", True)
        answers = ILL | {"chol": {"heading": "Cholesterin (mmol/l)"}}
        found = (await b.call("steps.match", columns=answers))["match"]
        assert found["rows"][0] == ["63", "231.99", "yes", "male"]
        await b.call("steps.use")

        assert (await choose(b, ward(german=True)))["match"]["rows"] == found["rows"]
        assert (await choose(b, ward()))["match"]["rows"][0] == ["63", "232", "yes", "male"]
        found = (await b.call("steps.match", columns={"age": {"unmeasured": True}}))["match"]
        assert (found["fits"], found["rows"][0][0]) == (True, "")
        await b.call("steps.use")
        (kept,) = steps_of(b.node).uploads.folder.glob("*/*")
        assert b.node.config.data.source == f"csv:{kept}"
        assert next_start(b.config.data_dir).config.data == b.node.config.data


async def test_the_approval_has_all_words_of_the_terminal(peers, tmp_path):
    async with peers(certified=True) as start:
        await founder(start, secure_aggregation=True, purpose="All; see gossipctl --help")
        (tmp_path / "b.csv").write_text(ward())
        b = await start("b", site="South", data={"source": f"csv:{tmp_path / 'b.csv'}"})
        await b.until(lambda: b.job.posted and b.local.sites.members_of("North"))
        assert await step(b) == "approve"
        found = await b.call("steps.approval")
        terminal = consent(await b.call("job.show"), {"neighbours": b.overlay.links})
        lines = [line for part in found["parts"] for line in part["lines"]]
        assert (
            " ".join(f"{one['label']} {one['text']}" for one in lines).split() == terminal.split()
        )
        await b.call("job.approve", **found["params"])
        assert await step(b) == "wait"


def untidy(*more):
    return "\n".join([ward(), *["999,F,250,no", "50,male,-9,yes"] * 6, *more])


async def test_a_founder_answers_all_doubts_about_the_columns_in_use(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, untidy())
        assert await field(a, "steps.submit", form=STUDY) == "doubts"
        found = await a.call("steps.draft", form={"kinds": {"chol (mg/dl)": "left out"}})
        assert [one["id"] for one in found["doubts"]] == ["age=999", "sex=F"]
        assert await field(a, "steps.save", step="study") == "doubts"
        assert await field(a, "steps.match", answers={"age=999": "no"}) == "doubts"
        await a.call("steps.match", answers={"age=999": True, "sex=F": True})
        await a.call("steps.submit")
        columns, own = a.job.posted.job.data.columns, a.node.config.data
        assert columns["age"]["typical"] < 60
        assert [*columns["sex"]["values"]] == ["female", "male"]
        assert own.missing == {"age": ["999"]}
        assert own.matchings["hearts"]["values"] == {"sex": {"female": "F"}}


async def test_a_founder_answers_for_shared_codes_units_and_forms(peers):
    names, *rows = ward().splitlines()
    lines = [f"{names},walks,weight,weight_unit,pain___1,pain_complete"]
    for n, row in enumerate([*rows, *["-1,male,250,no"] * 6]):
        weight = f"{60 + n % 23},kg" if n % 5 else f"{120 + 2 * (n % 23)},lb"
        lines.append(f"{row},{n % 7 - 1},{weight},{n // 3 % 2},{2 if n % 11 else 0}")
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, "\n".join(lines))
        state = await a.call("steps.draft", form=STUDY)
        answers = {
            "age=-1": True,
            "walks=-1": False,
            "weight_unit=lb": "0,5",
            "pain_complete=0": True,
        }
        assert [doubt["id"] for doubt in state["doubts"]] == list(answers)
        assert await field(a, "steps.match", answers={"weight_unit=lb": "0"}) == "doubts"
        await a.call("steps.match", answers=answers)
        await a.call("steps.submit")
        weight = a.job.posted.job.data.columns["weight"]
        assert (weight["unit"], weight["spread"] < 10) == ("kg", True)
        values = a.node.config.data.matchings["hearts"]["values"]
        assert values["weight_unit"] == {"0.5 x kg": "lb"}
        assert values["pain_complete"] == {"boxes unknown": "0"}


async def test_a_founder_answers_for_blank_units_and_units_without_a_measurement(peers):
    names, *rows = ward().splitlines()
    lines = [f"{names},weight,weight_unit,device,unit"]
    for n, row in enumerate(rows):
        weight = f"{60 + n % 23},{'kg' if n % 5 else ''}"
        lines.append(f"{row},{weight},{'old' if n % 7 else 'new'},{'cm' if n % 3 else 'in'}")
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, "\n".join(lines))
        state = await a.call("steps.draft", form=STUDY)
        answers = {"weight_unit=(no unit)": True, "unit=in": False}
        assert [doubt["id"] for doubt in state["doubts"]] == list(answers)
        await a.call("steps.match", answers=answers)
        await a.call("steps.submit")
        assert a.job.posted.job.data.columns["weight"]["unit"] == "kg"


async def test_an_owner_says_what_a_code_and_a_third_spelling_stand_for(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, "\n".join([ward(), *["300,F,250,no", "50,w,2000,yes"] * 6]))
        await a.call("steps.draft", form=STUDY)
        assert await field(a, "steps.match", answers={"age=300": "old"}) == "doubts"
        answers = {"age=300": "91", "chol (mg/dl)=2000": "400", "sex=F": True, "sex=w": True}
        await a.call("steps.match", answers=answers)
        await a.call("steps.submit")
        columns = a.job.posted.job.data.columns
        assert [*columns["sex"]["values"]] == ["female", "male"]
        assert columns["chol"]["spread"] < 100
        values = a.node.config.data.matchings["hearts"]["values"]
        assert (values["age"], values["sex"]) == ({"91": "300"}, {"female": ["F", "w"]})


async def test_a_founders_no_is_a_setting_and_an_answer_can_be_undone(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, "\n".join([ward(), *["300,F,250,no", "50,male,2000,yes"] * 6]))
        await a.call("steps.draft", form=STUDY)
        assert await field(a, "steps.match", answers={"age=300": "1,200"}) == "doubts"
        state = await a.call("steps.match", answers={"age=300": "92,5"})
        (recoding,) = state["recodings"]
        assert (recoding["heading"], recoding["cell"], recoding["value"]) == ("age", "300", "92.5")
        state = await a.call("steps.match", undo=[recoding["id"]])
        assert state["recodings"] == []
        assert await field(a, "steps.match", undo=[recoding["id"]]) == "doubts"

        ids = [doubt["id"] for doubt in state["doubts"]]
        assert ids == ["age=300", "sex=F", "chol (mg/dl)=2000"]
        await a.call("steps.match", answers=dict.fromkeys(ids, False))
        assert not re.search("may stand for|may mean", str(await a.call("steps.review")))
        await a.call("steps.submit")
        values = a.node.config.data.matchings["hearts"]["values"]
        assert (values["age"], values["sex"]) == ({"300": "300"}, {"F": "F"})


async def test_a_partner_answers_all_doubts_once(peers):
    async with peers(certified=True) as start:
        await founder(start)
        b = await start("b", site="South")
        await b.until(lambda: b.job.posted)
        await choose(b, untidy("50,w,250,no", "50,fe,250,no"))
        for answer in ({"age=999": True}, {"chol (mg/dl)=-9": False}):
            await b.call("steps.match", answers=answer)
            assert await field(b, "steps.use") == "doubts"
        state = await b.call("steps.match", answers={"sex=fe": False})
        assert "may stand for" not in str(state["match"])
        assert {"-9", "fe"} <= {recoding["cell"] for recoding in state["recodings"]}
        await b.call("steps.use")
        assert b.node.config.data.matchings["hearts"]["values"]["sex"]["female"] == ["F", "w"]
        assert b.node.config.data.matchings["hearts"]["values"]["chol"] == {"-9": "-9"}
        assert (await choose(b, untidy()))["doubts"] == []
        state = await b.call("steps.match", undo=["chol (mg/dl)=-9"])
        assert [doubt["cell"] for doubt in state["doubts"]] == ["-9"]


@pytest.mark.parametrize("is_marked", [True, False])
async def test_a_site_without_a_column_is_told_that_the_regression_leaves_it_out(peers, is_marked):
    async with peers(certified=True) as start:
        await founder(start, statistics=True, secure_aggregation=is_marked)
        follows = "study may get no regression" if is_marked else "whole site is left out"
        b = await start("b", site="South")
        await b.until(lambda: b.job.posted)
        await choose(b, ward() if is_marked else re.sub(r"\n\d+", "\n", ward()))
        found = await b.call("steps.match", columns={"age": {"unmeasured": is_marked}})
        assert follows in found["match"]["columns"][0]["notes"][-1]
        await b.call("steps.use")
        found = await b.call("steps.approval", again=True)
        assert re.match(f"age: .* {follows}", found["warnings"][0])
        assert {"label": "from", "text": "chol, sex"} in found["parts"][1]["lines"]
        study_run(b.job).answer = {"notes": ["The regression learns nothing from South."]}
        assert beside_answer(b.job)["warnings"] == study_run(b.job).answer["notes"]
        study_run(b.job).answer = {}


@pytest.mark.parametrize(
    ("form", "risk"),
    [
        ({"sites": ["North", "South"]}, "totals are not masked"),
        ({"secure_aggregation": True}, "only in a sum"),
    ],
)
async def test_a_founder_reads_the_risks_before_the_study_exists(peers, form, risk):
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, ward())
        await a.call("steps.save", form=STUDY | form)
        found = await a.call("steps.review")
        assert risk in " ".join(found["summary"] + found["warnings"])
        assert a.job.posted is None
        await a.call("steps.submit", form={"sites": ["North", "East", "West"]})
        assert "East" in a.job.posted.job.study.sites


async def test_a_comparison_needs_its_control_group(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        await choose(a, ward())
        await a.call("steps.save", form=STUDY | {"statistics": True, "compare": "sex"})
        with pytest.raises(RpcError, match="to which the others are compared"):
            await a.call("steps.review")
        control = steps_of(a.node).state.chosen.file["values"]["sex"][1]
        await a.call("steps.save", form={"reference": control})
        assert "the regression keeps" in " ".join((await a.call("steps.review"))["notes"])
        await a.call("steps.submit")
        settings = a.job.posted.job.statistics
        assert (settings.compare, settings.references["sex"]) == ("sex", control)


async def test_new_data_are_refused_while_an_added_job_would_get_them(peers):
    async with peers(certified=True) as start:
        a = await founder(start)
        a.catalogue.reconfigure(before := a.node.config)
        await a.call("job.add", job={"name": "second"})
        await choose(a, ward())
        with pytest.raises(RpcError, match="“second” would get these data too"):
            await a.call("steps.use")
        assert a.node.config == before


async def test_a_start_deletes_the_uploads_that_are_neither_in_use_nor_chosen(peers):
    async with peers(certified=True) as start:
        a = await founder(start)
        await choose(a, ward())
        place(a, "left behind.csv")[1].touch()
        state, folder = steps_of(a.node).state, steps_of(a.node).uploads.folder
        (other := folder.parent / "other.csv").touch()
        for source in a.node.config.data.source, "", "csv:typo.csv", f"csv:{other}":
            kept = {state.chosen.upload} if other.name in source else state.uploads
            Steps(a.config.data_dir).tidy(source)
            assert {file.parent.name for file in folder.glob("*/*")} == kept


async def test_a_step_ends_without_its_page_but_not_without_its_daemon(peers):
    async with peers() as start:
        a = await start("a")
        with trio.move_on_after(0.5):
            await choose(a, ward())
        assert await step(a) == "outcome"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: field(a, "steps.draft", form=STUDY))
            await trio.sleep(0.5)
            assert (await a.call("steps.status"))["busy"]
            a.node.stop()
        assert steps_of(a.node).state.draft is None


def next_start(data_dir, file=None, **flags):
    short = {"node.data_dir": str(data_dir), "control.socket": "/run/unused.sock"}
    return recall(file, flags=short | flags, environ={})


def test_the_settings_of_an_upload_and_of_other_data_stay_apart(tmp_path):
    (file := tmp_path / "own.toml").write_text("[data.factors]\nchol = 38")
    remember(next_start(tmp_path, file))
    source = f"csv:{tmp_path}/uploads/{'a' * 32}/ward.csv"
    remember_also(tmp_path, {"data.source": source, "data.factors": {}, "data.decimal": ","})
    found = next_start(tmp_path).config.data
    assert (found.source, found.factors, found.decimal) == (source, {}, ",")
    other = next_start(tmp_path, **{"data.source": "digits"})
    assert (other.config.data.factors, other.config.data.decimal) == ({"chol": 38}, "")
    assert "chosen on the page" in other.warnings[0]


@pytest.mark.parametrize("is_flag", [True, False])
def test_the_same_command_goes_on_with_the_data_chosen_on_the_page(tmp_path, is_flag):
    first = f"csv:{tmp_path.as_posix()}/first.csv"
    (file := tmp_path / "own.toml").write_text(f'data.source = "{first}"\ndata.decimal = "."')
    command = {"data.source": first} if is_flag else {"file": file}
    remember(next_start(tmp_path, **command))
    for letter in "ab":
        (upload := tmp_path / "uploads" / (letter * 32) / "ward.csv").parent.mkdir(parents=True)
        upload.touch()
        remember_also(tmp_path, {"data.source": f"csv:{upload}", "data.decimal": ","})
        remember(again := next_start(tmp_path, **command))
        assert (again.config.data.source, again.config.data.decimal) == (f"csv:{upload}", ",")
    assert next_start(tmp_path, **{"data.source": "digits"}).config.data.source == "digits"
    upload.unlink()  # as after a restore
    assert next_start(tmp_path, **command).config.data.source == first


def test_an_uploaded_table_names_only_files_of_its_upload(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (folder := tmp_path / "uploads" / ("a" * 32) / "scans").mkdir(parents=True)
    (outside := tmp_path / "outside.png").touch()
    (inside := folder / "inside.png").touch()
    up = os.path.relpath(outside, folder)
    for cell in (str(outside), up, f"scans/{up}", "~/outside.png"):
        assert Finder(folder).path(cell) == ""
    assert Finder(folder).path("scans/inside.png") == str(inside)
    assert Finder(folder.parents[1]).path(str(outside)) == str(outside)


async def test_a_file_that_cannot_be_read_names_the_input_that_helps(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        file = (await choose(a, "dose\till\n1,234\tyes\n2,345\tno\n"))["file"]
        assert file["field"] == "decimal"
        assert (
            file["problem"]
            == "ward.csv: your file has numbers such as 1,234, which may mean 1234 or"
            " have decimal places; choose the decimal mark"
        )
