"""A study's totals through real daemons: of the drafted job, and of a script."""

import json
import re
import subprocess
import sys
from contextlib import ExitStack

import numpy as np
import pytest

import gossipd
from cli.local.daemons import end_process
from daemon.storage import audit
from tests.system.documents import ROOT
from tests.system.test_study import ROWS, Year
from tests.system.waiting import wait_until

SITES = ("North", "South", "Lake")
GOSSIPD = [sys.executable, "-m", "cli.gossipd"]
LIMIT_S = 90.0


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def year(tmp_path_factory, stack, capsys):
    return Year(tmp_path_factory.mktemp("totals"), stack, capsys)


def answer_of(year):
    """The one that all sites have."""

    def answers():
        return [site.call("job.results") for site in year.sites.values()]

    def have_ended():
        found = answers()
        assert not [one["reason"] for one in found if one["state"] == "failed"]
        return all(one["state"] == "done" and not one["waits_for"] for one in found)

    wait_until(have_ended, LIMIT_S, "all sites have the answer")
    first, *others = answers()
    assert others == [first, first]
    assert first["signatures"]["same"] == list(SITES)
    return first


def test_a_drafted_study_has_one_answer_although_a_site_is_killed(year):
    table, job = year.table("North", ROWS["North"]), year.folder / "job.toml"
    draft = ["--data", table, "--statistics", "--predict", "outcome", "--sites", ",".join(SITES)]
    subprocess.run([*GOSSIPD, "init", *draft, year.folder], check=True, capture_output=True)
    job.write_text(job.read_text().replace("passes = 30", "rounds = 10"))
    year.start("North", "--config", str(year.folder / "gossipd.toml"), "--job", str(job))
    year.join("South")
    year.join("Lake")
    year.approve_in_turn()
    tenth = year.folder / "Lake" / "totals" / year.run / "9.terms"
    lake = year.sites["Lake"]
    wait_until(lambda: tenth.exists() or lake.call("job.results")["records"], LIMIT_S, "totals")
    lake.process.kill()
    lake.process.wait()
    year.start("Lake")
    first = answer_of(year)
    assert first["records"] == first["evaluation"]["records"] == sum(map(ROWS.get, SITES))
    wait_until(lambda: "gossipctl results" in year.ctl("Lake", "status"), LIMIT_S, "the answer")
    year.ctl("North", "model", "export", file := year.folder / "model.safetensors")
    assert tuple(gossipd.load(file).sites) == SITES
    compared = json.loads(year.ctl("North", "--json", "compare", "--limit", "1"))["models"]["last"]
    with_own_intercept = year.status("North")["last"]["figures"]["loss"]
    assert compared["figures"]["loss"]["value"] == pytest.approx(with_own_intercept, rel=1e-4)

    # Without a model and without a crash, the statistics are the same.
    text = re.sub(r"(?m)^(evaluation|only) = .*", "", job.read_text())
    job.write_text(text.replace("\n[statistics]", "\n[statistics]\nonly = true\n"))
    year.ctl("North", "job", "submit", "--replace", job)
    year.approve_in_turn()
    second = answer_of(year)
    assert second["regression"] == first["regression"] != []
    year.until("finishes", lambda site: year.status(site)["state"] == "finished")
    assert "of 350 records at 3 sites" in year.ctl("South", "status")
    year.ctl("North", "job", "repeat")
    assert second["run"] in year.ctl("North", "model", "list")
    year.stop("North")
    for answer in (first, second):
        assert json.loads(year.ctl("North", "--json", "results", answer["run"])) == answer
        (file := year.folder / "answer.json").write_text(json.dumps(answer))
        assert "signed by North, South, Lake" in year.ctl("North", "verify", file)
        logged = audit.about_run(year.folder / "Lake", answer["run"])
        (use,) = [entry["details"] for entry in logged if entry["action"] == "data.used"]
        assert (use["approval"], use["approved_by"]) == ("of this run", audit.user())
        assert audit.read(year.folder / "North")[0][-1]["action"] == "job.results"
        assert "Table 1" in year.ctl(
            "North", "report", answer["run"], "--markdown", "--output", "-"
        )


def test_the_example_finds_the_principal_components_although_a_script_crashes(year, stack):
    example, scripts = ROOT / "examples" / "principal_components", []
    rows = np.random.default_rng(0).normal([1e6, 0, -3], [50, 2, 0.1], (90, 3))
    year.start("North", "--job", str(example / "job.toml"))
    for site, own in zip(SITES, np.split(rows, [20, 50]), strict=True):
        np.savetxt(table := year.folder / f"{site}.csv", own, delimiter=",", header="a,b,c")
        flags = ["--data-dir", year.folder / site]
        if site != "North":
            ticket = year.ctl("North", "invite", "--site", site).strip()
            flags += ["--listen", "127.0.0.1:0", "--join", ticket]
        if site == SITES[-1]:  # after the example's first total
            crashing = year.folder / "crashing.py"
            crashing.write_text(f"import gossipd, os\nos._exit(gossipd.total({len(own)}))")
            crash = subprocess.run([*GOSSIPD, "run", *flags, crashing], timeout=LIMIT_S)
            assert crash.returncode == len(rows)
        command = [*GOSSIPD, "run", *flags, example / "components.py", table]
        scripts.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE)))
        stack.callback(end_process, scripts[-1], LIMIT_S)
    (printed,) = {script.communicate(timeout=LIMIT_S)[0] for script in scripts}
    assert [script.returncode for script in scripts] == [0, 0, 0]
    signatures = year.sites["North"].call("job.results")["signatures"]
    assert "North" in signatures["same"]
    assert not signatures["different"]
    for site in SITES:
        actions = [entry["action"] for entry in audit.read(year.folder / site)[0]]
        assert "data.used" in actions
    variances = [float(found) for found in re.findall(rb"variance (\S+)", printed)]
    assert variances == pytest.approx(np.linalg.eigvalsh(np.cov(rows.T))[::-1], rel=1e-7)
