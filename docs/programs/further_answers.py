"""Real answers of the methods that `answers` does not call: those of studies, scripts and tokens.

They are only examples for the reference. Their keys depend on timing, so the surface has none.
"""

from __future__ import annotations

import base64
import json
import random
import secrets
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import gossipd
from cli.local.daemons import LocalPeer, end_process, local_peer, wait_until
from docs.programs.answers import JOB, START_S
from docs.programs.home_answers import call_home
from gossipd.events import Websocket
from gossipd.launch import module_command
from gossipd.system import shell
from gossipd_study.page.steps.uploads import Uploads
from learner.imports import torchvision

FORM = {
    "outcome": "disease",
    "title": "Hearts",
    "sites": ["North", "South", "West", "East"],
    "statistics": True,
}
TOTALS = {
    "model": {"name": "script"},
    "study": {"sites": ["North", "South"]},
    "statistics": {"script": True, "only": True},
}
ROWS = 300  # so that no figure is withheld


class Recorder:
    """Calls methods, and keeps the last answer of each."""

    def __init__(self) -> None:
        self.answers: dict[str, Any] = {}

    def __call__(self, peer: LocalPeer, method: str, /, **params: Any) -> Any:
        self.answers[method] = peer.call(method, **params)
        return self.answers[method]


def further_answers() -> dict[str, Any]:
    """Return an answer by method. Needs the extra transformers, for model.export_folder."""
    call = Recorder()
    with TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        north, south = (
            stack.enter_context(local_peer(name, Path(folder, name))) for name in ("north", "south")
        )
        _access(call, north)
        _found_study(call, north, south)
        _finish_study(call, north, south)
        call_home(call, north)
        _totals(call, north, south)
        _withdraw(call, north, south)
    with (
        TemporaryDirectory(prefix="gossipd-") as folder,
        local_peer("north", Path(folder, "north")) as alone,
    ):
        _script(call, alone, Path(folder, "model"))
        _second_job(call, alone)
        _relay(call, alone, Path(folder, "relay"))
        _script_error(call, alone, Path(folder, "west"))
    return call.answers


def _access(call: Recorder, peer: LocalPeer) -> None:
    call(peer, "token.issue", name="ada")
    call(peer, "token.list")
    call(peer, "token.revoke", name="ada")
    request = {"jsonrpc": "2.0", "id": 1, "method": "events.subscribe", "params": ["train.round"]}
    with closing(Websocket(peer.target, "localhost", {})) as socket:
        socket.send(json.dumps(request))
        call.answers["events.subscribe"] = json.loads(next(iter(socket)))["result"]


def _found_study(call: Recorder, founder: LocalPeer, partner: LocalPeer) -> None:
    call(founder, "steps.state")
    call(founder, "steps.cancel")
    call(founder, "steps.choose", upload=_upload(founder))
    call(founder, "steps.save", form=FORM)
    call(founder, "steps.draft")
    call(founder, "steps.estimate")
    call(founder, "steps.review")
    call(founder, "steps.submit")
    (invitation,) = call(founder, "steps.invite", site="South")["invitations"]
    call(partner, "steps.ticket", text=invitation["text"])
    partner.call("steps.choose", upload=_upload(partner))
    call(partner, "steps.match", reading={"decimal": "."})
    call(partner, "steps.use")
    call(founder, "steps.begin", without=["East"])
    _approve(call, partner, call(founder, "job.begin", without=["West"])["run"])


def _finish_study(call: Recorder, founder: LocalPeer, partner: LocalPeer) -> None:
    _wait(lambda: partner.call("job.results")["state"] == "done", "the partner's answer")
    _wait(lambda: call(founder, "job.results")["state"] == "done", "the founder's answer")
    call(founder, "steps.status")
    call(founder, "job.runs")
    call(founder, "steps.amend")
    founder.call("steps.cancel")
    gossipctl = [*module_command("cli.gossipctl"), "--data-dir", str(founder.data_dir)]
    subprocess.run([*gossipctl, "compare", "--limit", "2"], stdout=subprocess.DEVNULL, check=True)
    whole = founder.call("job.record")["comparison"]
    (site,) = founder.call("model.sites")["sites"]
    call(founder, "model.compared", result=site, whole=whole)
    call(founder, "model.show")
    call(founder, "model.sites")
    call(founder, "job.picture")
    fields = call(founder, "model.describe")["fields"]
    call(founder, "model.predict", record={fields[0]["name"]: "60"})
    upload = _upload(founder)
    call(founder, "model.match", upload=upload)
    call(founder, "model.validate", upload=upload)
    call(partner, "steps.rematch")
    partner.call("steps.cancel")
    (invitation,) = founder.call("steps.invite", site="South")["invitations"]
    call(partner, "steps.rejoin", text=invitation["text"])


def _totals(call: Recorder, founder: LocalPeer, partner: LocalPeer) -> None:
    _approve(Recorder(), partner, founder.call("job.submit", job=TOTALS)["run"])
    terms = base64.b64encode(ROWS.to_bytes(8, "little")).decode()

    def have_total() -> bool:
        answers = [call(peer, "job.total", number=0, terms=terms) for peer in (founder, partner)]
        return all(answer["total"] for answer in answers)

    _wait(have_total, "a total")
    call(founder, "job.end_totals")


def _withdraw(call: Recorder, founder: LocalPeer, partner: LocalPeer) -> None:
    call(founder, "steps.repeat")
    call(founder, "job.repeat", add=["West"])
    call(partner, "job.copies")
    call(partner, "job.decline")
    call(partner, "steps.decline")
    call(partner, "job.withdraw", delete=True)


def _script(call: Recorder, peer: LocalPeer, folder: Path) -> None:
    torchvision()
    from transformers import BertConfig, BertModel

    config = BertConfig(
        vocab_size=8, hidden_size=4, num_hidden_layers=1, num_attention_heads=1, intermediate_size=4
    )
    job = {"model": {"name": "script"}, "training": {"rounds": 1, "local_steps": 1, "min_peers": 1}}
    peer.call("job.submit", job=job)
    script = gossipd.attach(BertModel(config), data_dir=peer.data_dir)
    while not script.finished:
        script.step()
    folder.mkdir()
    call(peer, "model.export_folder", folder=str(folder))
    call(peer, "script.config", values={"lr": 0.03})
    call(peer, "script.find_run", name="fold0", config={"lr": 0.03})
    call(peer, "script.record_code", run=peer.call("job.show")["run"], digest="0" * 64)
    call(peer, "script.prepare", parent="1")
    call(peer, "script.allow_keys", keys=["model_key"])
    call(peer, "script.fetch_model", name="fold0", max_bytes=4096)
    call(peer, "script.report", run=peer.call("job.show")["run"], metrics={"eval_loss": 0.25})
    call(peer, "script.expect", seconds=0)
    call(peer, "script.errors")
    call(peer, "script.keep_errors")
    (folder / "train.py").write_text("import time; time.sleep(60)")
    entry = call(peer, "queue.add", command=[sys.executable, "train.py"], folder=str(folder))
    call(peer, "queue.list")
    call(peer, "queue.cancel", number=entry["number"])
    (folder / "train.py").write_text("raise SystemExit(1)")
    entry = peer.call("queue.add", command=[sys.executable, "train.py"], folder=str(folder))
    _wait(lambda: peer.call("queue.list")["entries"][-1]["state"] == "failed", "the failure")
    call(peer, "queue.retry", number=entry["number"])
    peer.call("queue.cancel", number=entry["number"])


def _script_error(call: Recorder, leader: LocalPeer, folder: Path) -> None:
    command = shell.join([sys.executable, "-c", "open('scans.csv')"])
    with local_peer("west", folder, ["--join", leader.ticket, "--train", command]) as west:
        leader.call("job.submit", job={"model": {"name": "script"}})
        _wait(lambda: west.call("script.errors")["own"] is not None, "the script's error")
        call(west, "script.send_error", shown=west.call("script.errors")["own"]["shown"])


def _second_job(call: Recorder, peer: LocalPeer) -> None:
    call(peer, "job.add", toml='name = "second"' + JOB.format(rounds=3))
    call(peer, "job.list")
    for method in ("job.leave", "job.join", "job.remove"):
        call(peer, method, name="second")


def _relay(call: Recorder, peer: LocalPeer, folder: Path) -> None:
    command = [*module_command("cli.gossipd"), "relay", "--json", "--listen", "127.0.0.1:0"]
    command += ["--data-dir", str(folder), "--log-level", "error"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as relay:
        assert relay.stdout is not None
        try:
            added = call(peer, "relay.add", relay_code=json.loads(relay.stdout.readline())["code"])
            call(peer, "relay.list")
            call(peer, "relay.remove", peer=added["peer"])
        finally:
            end_process(relay)


def _approve(call: Recorder, peer: LocalPeer, run: str) -> None:
    _wait(lambda: peer.call("job.show").get("run") == run, "the job")
    peer.call("job.approve", **call(peer, "steps.approval", again=True)["params"])


def _upload(peer: LocalPeer) -> str:
    """Put a table where the page would, and return the id of this upload."""
    draw = random.Random(peer.name)
    lines = ["age,weight,disease"]
    for _ in range(ROWS):
        age = round(draw.gauss(55, 9))
        disease = "yes" if draw.gauss(age, 12) > 55 else "no"
        lines.append(f"{age},{draw.gauss(78, 11):.1f},{disease}")
    upload = secrets.token_hex(16)
    file = Uploads(peer.data_dir).place(upload, "ward.csv")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("\n".join(lines))
    return upload


def _wait(condition: Callable[[], bool], what: str) -> None:
    wait_until(condition, START_S, what, poll_s=0.2)
