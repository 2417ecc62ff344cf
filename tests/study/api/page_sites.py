"""Sites in memory whose owners use only the page's methods. New data restart a site's node."""

import contextlib
import random
import subprocess
from dataclasses import asdict

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from daemon.api.job.job_files import checked_job
from daemon.identity import credentials
from gossipd_study.api.steps import data, founding, working
from gossipd_study.application import steps_of
from learner import programs
from overlay.enrolment.protocol import Enrolled
from overlay.machine.events import Join
from tests.study.api.test_steps import next_start, place

PLAN = {"outcome": "disease", "title": "Hearts", "pretrained": False}
SETTLE_S = 10.0  # virtual, for news to reach all sites


def ward(seed, rows=120):
    draw = random.Random(seed)
    lines = ["age,weight,smoker,disease"]
    for _ in range(rows):
        age = round(draw.gauss(55, 9))
        disease = "yes" if draw.gauss(age, 12) > 55 else "no"
        lines.append(f"{age},{draw.gauss(78, 11):.1f},{draw.choice(['yes', 'no'])},{disease}")
    return "\n".join(lines)


class Site:
    """One data directory, across the restarts of its daemon."""

    def __init__(self, study, name):
        self.study = study
        self.name = name
        self.folder = study.folder / name
        self.is_up = False

    async def start(self, ticket=None):
        config = next_start(self.folder).config
        running = [site.peer for site in self.study.sites if site.is_up]
        self.peer = await self.study.start(
            self.name,
            ticket=ticket,
            by=running[0] if running else None,
            data=asdict(config.data),
            privacy=asdict(config.privacy),
        )
        self.peer.node._read_config = lambda: next_start(self.folder).config
        steps_of(self.peer.node).tidy(config.data.source)
        self.is_up = True
        for other in running[1:]:  # in memory, addresses change with each start
            self.peer.overlay.step(Join((other.overlay.address,)))
        await trio.sleep(0.1)

    async def crash(self):
        self.peer.vanish()
        self.is_up = False
        await trio.sleep(1)

    async def call(self, method, job="", **params):
        """Call a method about the first job, or the added `job` with this id."""
        about = next(known for known in self.peer.catalogue.jobs() if known.id == job)
        return await self.peer.call(method, about=about, **params)

    async def status(self):
        return await self.call("steps.status")

    async def runs(self):
        return (await self.call("job.runs"))["runs"]

    async def choose(self, table=None, job=""):
        upload, file = place(self.peer, "ward.csv")
        file.write_text(table or ward(self.name), "utf-8")
        return await self.call("steps.choose", job, upload=upload)

    async def plan_further(self, **form):
        """Draft a further study, and return its job's id."""
        job = (await self.call("steps.add"))["job"]
        await self.choose(job=job)
        await self.call("steps.draft", job, form=PLAN | form)
        return job

    async def approve(self, **params):
        terms = await self.call("steps.approval", again=True)
        await self.call("job.approve", **terms["params"], **params)

    async def amend(self, **form):
        await self.call("steps.amend")
        await self.call("steps.submit", form=form)
        await trio.sleep(SETTLE_S)


class Study:
    """The `sites` of one network; the first is its founder."""

    def __init__(self, start, folder):
        self.start = start
        self.folder = folder
        self.sites = []

    async def add(self, name, ticket=None):
        site = Site(self, name)
        await site.start(ticket)
        self.sites.append(site)
        return site

    async def found(self, *names, **form):
        founder = await self.add(names[0])
        await founder.choose()
        await founder.call("steps.draft", form=PLAN | {"sites": list(names)} | form)
        await founder.call("steps.submit")
        await trio.sleep(1)
        return founder

    async def invitation(self, name):
        state = await self.sites[0].call("steps.invite", site=name, address="127.0.0.1")
        return next(made["text"] for made in state["invitations"] if made["site"] == name)

    async def join(self, name, table=None, **corrections):
        site = await self.add(name, await self.invitation(name))
        await site.peer.until(lambda: site.peer.job.posted)
        await site.choose(table)
        await site.call("steps.match", columns=corrections)
        await site.call("steps.use")
        await trio.sleep(SETTLE_S)
        return site

    async def finish(self):
        """Approve wherever the page asks, until all running sites have the answer."""
        running = [site for site in self.sites if site.is_up]
        for _ in range(20):
            await trio.sleep(SETTLE_S)
            statuses = {site: await site.status() for site in running}
            if all(status["step"] == "answer" for status in statuses.values()):
                return
            for site, status in statuses.items():
                if status["unmatched"]:
                    await site.call("steps.rematch")
                    await site.call("steps.use")
                elif status["step"] == "approve":
                    await site.approve()
        pytest.fail(str([(status["sentence"], status["advice"]) for status in statuses.values()]))

    async def enrol(self, transport, ticket, key):
        """Redeem a ticket at the founder, in place of dialling its address."""
        registrar = self.sites[0].peer.node.registrar
        return Enrolled(registrar.authority, await registrar.admit(ticket.secret, key.public_key()))

    async def renewed(self, node):
        site = next(site for site in self.sites if site.peer.node is node)
        await site.crash()
        await site.start()
        node.replaced_by(site.peer.node)
        return site.peer.node


async def ask_in_process(question):
    with programs.prepared(question) as call:
        reply = programs.reply(programs.function_named(question.answered_by), call.stdin)
    return programs.answer_in(subprocess.CompletedProcess([], 0, reply), question)


async def shortened_job(config, table, toml):
    """Check a drafted job, with few steps and the cheapest evaluation."""
    if "training" in table:
        table["training"] |= {"rounds": 3, "local_steps": 2, "passes": 1}
    if table["study"].get("evaluation") == "cross-validation":
        table["study"]["evaluation"] = "held-out"
    return await checked_job(config, table, toml)


@pytest.fixture(name="open_study")
def open_study_fixture(peers, seldom_heartbeats, monkeypatch, tmp_path):
    @contextlib.asynccontextmanager
    async def open_study():
        async with peers(certified=True) as start:
            study = Study(start, tmp_path)
            monkeypatch.setattr(data, "renewed", study.renewed)
            monkeypatch.setattr("daemon.api.overlay.enrol", study.enrol)
            yield study

    for variable in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(variable, str(tmp_path))
    monkeypatch.setattr(working, "ask", ask_in_process)
    monkeypatch.setattr(founding, "checked_job", shortened_job)
    draw = random.Random(0)  # the members' ids decide the order of events
    monkeypatch.setattr(
        credentials, "new_key", lambda: Ed25519PrivateKey.from_private_bytes(draw.randbytes(32))
    )
    return open_study
