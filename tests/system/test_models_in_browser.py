"""A study of the time to death: its pictures, and the use of its model."""

import json
import math
import random
import re
import subprocess
from contextlib import ExitStack

import pytest

from gossipd.client import ControlError
from gossipd.launch import module_command
from gossipd_study.home.directories import register
from tests.system.browser import browser
from tests.system.changes_of_mind.home import check
from tests.system.owner import LIMIT_S, owner

TRIAL = {
    "outcome": "Status",
    "time": "follow-up (days)",
    "events": ["dead"],
    "title": "Trial",
    "sites": ["North", "South"],
    "statistics": True,
    "compare": "arm",
    "reference": "placebo",
}


def ward(path):
    draw = random.Random(path.name)
    lines = ["arm,age,marker,Status,follow-up (days)"]
    for _ in range(170):
        arm = draw.choice(["<b>drug</b>", "placebo"])
        age = draw.gauss(60, 10)
        death = draw.expovariate(math.exp((age - 60) / 15 + (arm == "placebo")) / 2500)
        end = draw.uniform(600, 1700)
        status = "dead" if death < end else "alive"
        lines.append(f"{arm},{age:.1f},{draw.gauss(5, 1):.2f},{status},{min(death, end) + 1:.0f}")
    path.write_text("\n".join(lines))
    return path


def join(partner, founder, name, folder):
    invitations = founder.call("steps.invite", site=name, address="127.0.0.1")["invitations"]
    partner.paste(next(mail["text"] for mail in invitations if mail["site"] == name))
    partner.go_on("data")
    partner.choose(ward(folder / f"{name}.csv"))
    partner.reach("match")
    partner.go_on("approve")
    partner.approve()
    partner.reach("answer")


def validate(site, model, table):
    site.reach("answer")
    site.page.goto(site.page.url + "model.html")
    site.choose(model, "#choose-model")
    site.choose(table, "#choose-records")
    site.see("#fit .good")
    site.click("#validate")
    site.see("#answer:has-text('on 170 records')")
    return site.window.text("main")


def gossipctl(site, *words):
    command = [*module_command("cli.gossipctl"), f"--data-dir={site.folder}", *map(str, words)]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.mark.usefixtures("short_drafts")
def test_a_model_of_survival_is_drawn_asked_and_validated(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("m")
    with browser() as chromium, ExitStack() as stack:
        north = stack.enter_context(owner(chromium, folder / "n", "--listen=127.0.0.1:0"))
        south = stack.enter_context(owner(chromium, folder / "s"))
        north.choose(ward(folder / "North.csv"))
        north.reach("outcome")
        north.call("steps.submit", form=TRIAL)
        join(south, north, "South", folder)
        north.see("#picture td.forest circle")
        assert "the time to death" in north.window.text("h1")
        assert north.window.count("#picture figure:has-text('<b>drug</b>')")
        assert not north.window.count("b")
        check(north, "curves-and-forest")

        model = north.download("#model")
        # Only the home page's token may compare with this user's other studies.
        monkeypatch.setenv("XDG_DATA_HOME", f"{south.folder}-data")
        register(north.folder)
        assert re.search(r"own studies: 1\d\d of 170", validate(south, model, folder / "North.csv"))
        check(south, "survival-validation")
        south.window = chromium.open(south.call("dashboard.open")["url"])
        south.page = south.window.page
        south.page.set_default_timeout(1000 * LIMIT_S)
        assert "No row equals" in validate(south, model, folder / "North.csv")

        with pytest.raises(ControlError, match="no key 'codebook'"):
            north.call(
                "model.validate", upload="", settings={"codebook": str(folder / "North.csv")}
            )
        changed = folder / "changed.safetensors"
        changed.write_bytes(model.read_bytes()[:-4] + b"\x01\0\0\0")
        output = folder / "validation.html"
        words = ["--json", "validate", changed, folder / "North.csv", "--output", output]
        assert json.loads(gossipctl(north, *words))["overlap"]
        assert "was changed" in output.read_text()

        run = north.call("job.results")["run"]
        north.call("steps.repeat")
        north.page.goto(north.page.url + f"model.html?run={run}")
        north.see("h2:has-text('Signed by North and South')")
        north.page.get_by_label("age", exact=True).fill("70")
        north.click("#ask")
        north.see("#record-answer .first")
        sentence = north.window.text("#record-answer .first").replace("\xa0", " ")
        assert re.fullmatch(r"The risk of death is \d+ % within \w+ years\.", sentence)
        assert gossipctl(north, "predict", model, "--value", "age=70").startswith(sentence)
        check(north, "earlier-run")
        assert north.window.complaints == south.window.complaints == []
