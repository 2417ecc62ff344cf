"""The page of a job for scripts, in a real browser."""

import html
import json
import re
import subprocess
from contextlib import contextmanager

import numpy as np
import pytest
from safetensors.numpy import load_file

from gossipd.launch import module_command
from tests.system import curves_script
from tests.system.browser import PHONE, assert_accessible, browser, picture

LIMIT_S = 90.0
ROUNDS = 12
JOB = f"""
model.name = "script"
training = {{rounds = {ROUNDS}, local_steps = 2, evaluate_every = 1, min_peers = 1}}
"""
MARKUP = "<img src=x>"
LINES = "window.Bokeh?.documents?.at(-1)?.roots()[0].renderers[0].data_source.data"
RINGS = LINES.replace("renderers[0]", "renderers[2]")
PEAK = f"""
import numpy as np, gossipd
config = gossipd.config(peak=0)
model = {{"w": np.zeros(1, np.float32)}}
evaluate = lambda: {{"{MARKUP}": 50 - abs(model["w"][0] - config["peak"]), "records": 20}}
peer = gossipd.attach(model, evaluate=evaluate, best="+{MARKUP}")
while not peer.finished:
    model["w"] += 1
    peer.step()
"""
LABELS = "async ([ticks, unit]) => (await import('./plots.js')).tickLabels(ticks, unit)"
NOON_MS = 1_798_804_800_000
AXES = [
    ([0, 200, 400], "bytes", ["0", "200 B", "400 B"]),
    ([0, 5e5, 1e6, 1.5e6], "bytes", ["0", "0.5 MB", "1 MB", "1.5 MB"]),
    ([0, 1e-4, 3 * 1e-4], "number", ["0", "0.0001", "0.0003"]),
    ([0, 2e-9], "number", ["0", "2e-9"]),
    ([5e4, 1e5], "count", ["50 k", "100 k"]),
    ([NOON_MS, NOON_MS + 500, NOON_MS + 1000], "time", ["12:00:00", "", "12:00:01"]),
    ([NOON_MS, NOON_MS + 300_000], "time", ["12:00", "12:05"]),
]


@contextmanager
def training(folder, *values):
    """Run the script with these values of its config, and wait for its end after the block."""
    flags = ["--data-dir=alice", "--job=job.toml", *(f"--set={value}" for value in values)]
    command = [*module_command("cli.gossipd"), "run", *flags, curves_script.__file__, "alice"]
    process = subprocess.Popen(command, cwd=folder)
    try:
        yield
        assert process.wait(LIMIT_S) == 0
    finally:
        (folder / "pause-alice").unlink(missing_ok=True)
        process.terminate()
        process.wait()


def column(window, title):
    """The texts of a column of the table of runs, from top to bottom."""
    place = window.page.locator("#run-table thead th").all_inner_texts().index(title)
    return window.page.locator(f"#run-table tbody tr > :nth-child({place + 1})").all_text_contents()


def with_many_runs(socket):
    """Relay a websocket, with 200 runs in job.runs. Every other one lacks the owner west."""

    def to_page(message):
        reply = json.loads(message)
        if "runs" in (reply.get("result") or ()):
            newest = reply["result"]["runs"][0]
            runs = [newest | {"row": row, "config": {"toString": row}} for row in range(1, 201)]
            runs[0]["config"] = {}
            west = newest["owners"][0] | {"name": "west", "is_me": False, "missing": "it is away"}
            for run in runs[1::2]:
                run["owners"] = [*run["owners"], west]
                run |= {"is_complete": False, "missing": "west is away", "last_complete_round": 4}
            reply["result"]["runs"] = runs
        socket.send(json.dumps(reply))

    socket.connect_to_server().on_message(to_page)


def test_an_engineer_compares_three_runs_and_downloads_one(network, capfd):
    folder = network.folder
    (folder / "job.toml").write_text(JOB)
    alice = network.start("alice")
    alice.call("job.submit", toml=JOB)  # a version that gets no row
    with training(folder, "lr=0.1", f"note={MARKUP}"):
        pass
    with training(folder, "lr=0.002"):
        pass
    assert "gossipd run: run 2: " in capfd.readouterr().err
    command = [*module_command("cli.gossipctl"), "--data-dir=alice", "metrics"]
    titles = subprocess.check_output(command, cwd=folder, text=True).splitlines()[0].split()
    assert {"loss", "train_loss"} <= set(titles)
    with browser() as chromium:
        window = chromium.open(alice.call("dashboard.open")["url"], timezone_id="UTC")
        page = window.page
        window.wait(f"{LINES}?.xs.length === 2")
        assert "joint model" not in window.text("body")
        assert window.count(".stages") == 0

        # The third run joins the chart while it trains.
        (folder / "pause-alice").touch()
        with training(folder, "lr=0.03"):
            window.wait(f"{LINES}.xs.length === 3 && {LINES}.xs[0].length > 0")
            assert page.evaluate(f"{LINES}.xs[0].at(-1)") < ROUNDS
            assert "Your time in steps" in window.text("#run-3")
            (folder / "pause-alice").unlink()
        window.wait("document.querySelector('#run-3 table')")
        window.wait(f"{LINES}.xs[0].at(-1) === {ROUNDS}")
        assert "%" in window.text("#run-3 .share")

        runs = {run["row"]: run for run in alice.call("job.runs")["runs"]}
        assert not runs[1]["run"].startswith("1-")
        page.click("#run-table button:text-is('loss')")
        assert column(window, "Run") == ["Run 1", "Run 3", "Run 2"]
        assert column(window, "lr") == ["0.1", "0.03", "0.002"]
        assert column(window, "note")[0] == MARKUP
        page.select_option("#metric", "loss")
        page.uncheck("#choose-3")
        window.wait(f"{LINES}.xs.length === 2")
        final_losses = page.evaluate(f"{LINES}.ys.map((values) => values.at(-1))")
        assert final_losses == pytest.approx([runs[row]["metrics"]["loss"] for row in (2, 1)])
        assert window.text("nav [aria-current]") == "Runs"
        page.select_option("#axis", "second")
        window.wait(f"{LINES}.xs[0].some((seconds) => seconds % 1)")
        seconds = page.evaluate(f"{LINES}.xs[0]")
        assert 0 < seconds[0] < seconds[-1] < LIMIT_S
        page.select_option("#axis", "step")
        window.wait(f"{LINES}.xs[0].at(-1) === {2 * ROUNDS}")
        page.check("#log-scale")
        page.check("#train-loss")
        window.wait(f"{LINES}.xs.length === 4")
        assert page.evaluate("Bokeh.documents.at(-1).roots()[0].y_scale.type") == "LogScale"
        window.wait("Bokeh.documents.at(-1).is_idle")
        picture(window, "runs")
        assert_accessible(window)

        with page.expect_download(timeout=1000 * LIMIT_S) as download:
            page.click("#model-1")
        assert download.value.suggested_filename == "model-run-1.safetensors"
        alice.call("model.export", path=str(folder / "first.safetensors"), run=runs[1]["run"])
        expected = load_file(folder / "first.safetensors")["w"]
        assert np.array_equal(load_file(download.value.path())["w"], expected)

        for ticks, unit, labels in AXES:
            assert page.evaluate(LABELS, [ticks, unit]) == labels
        assert window.complaints == []
        page.close()

        url = alice.call("dashboard.open", read_only=True)["url"]
        window = chromium.open(url, on_socket=with_many_runs, viewport=PHONE)
        window.wait("document.querySelectorAll('#run-table tr.incomplete').length === 100")
        assert column(window, "Owners")[:2] == ["1 of 2, without west", "1 of 1"]
        assert column(window, "toString")[-2:] == ["2", "–"]
        assert "This run is incomplete: west is away." in window.text("#run-200")
        assert window.count(".run-cards button") == 0
        assert window.page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        picture(window, "runs-phone")
        assert window.complaints == []


def test_an_engineer_finds_the_best_model_in_the_table_on_the_curve_and_in_the_report(network):
    folder = network.folder
    (folder / "job.toml").write_text(JOB)
    (folder / "peak.py").write_text(PEAK)
    alice = network.start("alice")
    for peak in (8, 14):
        flags = ["--data-dir=alice", "--job=job.toml", f"--set=peak={peak}", "peak.py"]
        subprocess.run([*module_command("cli.gossipd"), "run", *flags], cwd=folder, check=True)
    command = [*module_command("cli.gossipctl"), "--data-dir=alice", "job", "runs"]
    lines = subprocess.check_output(command, cwd=folder, text=True).splitlines()
    assert lines[0].split()[-6:] == ["BEST", "ROUND", "CANDIDATES", "best", *MARKUP.split()]
    assert [line.split()[-3:] for line in lines[1:3]] == [["4", "13", "50"], ["7", "13", "50"]]
    assert "gossipctl model export --best FILE RUN" in lines[-1]
    with browser() as chromium:
        window = chromium.open(alice.call("dashboard.open")["url"])
        page = window.page
        window.wait(f"{RINGS}?.x.length === 2")
        assert page.evaluate(f"[[...{RINGS}.x], [...{RINGS}.y]]") == [[7, 4], [50, 50]]
        assert column(window, "Best round") == ["7", "4"]
        assert column(window, "Candidates") == ["13", "13"]
        assert column(window, f"best {MARKUP}") == ["50", "50"]
        assert f"round 4, of 13 candidates, with {MARKUP} 50." in window.text("#run-1")
        assert window.text("#model-1") == "Download the last model"
        window.wait("Bokeh.documents.at(-1).is_idle")
        picture(window, "runs-best")
        assert_accessible(window)
        page.select_option("#axis", "step")
        window.wait(f"{RINGS}.x[0] === 14")

        with page.expect_download(timeout=1000 * LIMIT_S) as download:
            page.click("#best-1")
        assert download.value.suggested_filename == "model-run-1-best.safetensors"
        assert load_file(download.value.path())["w"].tolist() == [8]
        with page.expect_download(timeout=1000 * LIMIT_S) as download:
            page.click("#report-1")
        report = download.value.path().read_text(encoding="utf-8")
        assert MARKUP not in report
        text = " ".join(html.unescape(re.sub("<[^>]*>", " ", report)).split())
        assert f"{MARKUP} 34 {ROUNDS}" in text
        assert f"The best model is that of round 4, with {MARKUP} 50" in text
        assert "config value peak 8" in text
        assert window.complaints == []
