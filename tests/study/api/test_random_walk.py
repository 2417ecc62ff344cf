"""Owners do at random what their pages offer, while their daemons crash and start again.

After each action, no site has lost a finished run, each page offers the way on from its step, and
all sentences are in an owner's words. No approved site has a factor for another unit than the
study's. From wherever a stretch ends, the offered actions lead to an answer at all sites. Walks
with an odd seed delete the sites in a random state, the others after an answer.

A further study is planned and perhaps posted, but not run. WORLD_SEEDS=100 tries more walks.
"""

import random
import re
from pathlib import Path

import pytest
import trio

from daemon.control.errors import RpcError
from gossipd_study.home import deletion
from gossipd_study.home.daemons import Directory
from tests.daemon.worlds import seeds
from tests.study.api.page_sites import PLAN, SETTLE_S, open_study_fixture, ward  # noqa: F401
from tests.study.api.test_steps import COMMAND

SITES = ["North", "South", "West"]
JARGON = re.compile(rf"{COMMAND}|\b(peers?|rosters?|neighbours?)\b|wss?://")
FOUNDERS_STEPS = ["outcome", "columns", "study"]
EDITS = [
    {"outcome": "smoker"},
    {"outcome": "disease"},
    {"kinds": {"weight": "left out"}},
    {"kinds": {}},
    {"title": "Lungs"},
    {"statistics": True},
    {"secure_aggregation": True},
    {"secure_aggregation": False},
    {"sites": SITES},
    {"sites": SITES[:2]},
    {"sites": ["Nroth", "South", "Lake"]},
    {"sites": ["North", "South", "Western"]},
    {"units": {"weight": "kg"}},
    {"units": {"weight": "lb"}},
]
NAMES = {"South": ["South"], "West": ["West", "Western"]}  # that a partner's computer may have
FACTORS = {"": 1, "kg": 1.01, "lb": 1.02}  # by the study's unit; near 1, so that the data fit
WEIGHTS = {"forward": 2, "amend at once": 4}  # or few walks would get to an amendment
IS_SUMMING = "The answer is being computed"
# The only refusals that an offered action may meet.
REFUSALS = {
    "submit": ("Secure aggregation is for 3", "Your site is known as", IS_SUMMING),
    "amend at once": ("Your site is known as", "Secure aggregation is for 3"),
    "repeat": ("the study needs at least",),
    "add": ("Secure aggregation is for 3",),
}


class Walk:
    """One seeded walk. `finished` has the answers that each site has had, by run."""

    def __init__(self, study, seed):
        self.study = study
        self.draw = random.Random(seed)
        self.finished = {}
        self.has_added = False

    async def act_at_random(self):
        site = self.draw.choice([self.study.sites[0], *self.study.sites])
        if not site.is_up:
            await site.start()
            return
        status = await site.status()
        actions = await self._offered(site, status)
        names = sorted(actions)
        (name,) = self.draw.choices(names, [WEIGHTS.get(name, 1) for name in names])
        print(site.name, status["step"], name)
        try:
            await actions[name]()
        except RpcError as error:
            check_words(str(error))
            if not str(error).startswith(REFUSALS.get(name, ())):
                raise

    async def _offered(self, site, status):
        draw = self.draw
        possible = {
            "choose_data": lambda: site.choose(ward(site.name, draw.choice([120, 121, 150]))),
            "begin_without": lambda: site.call("steps.begin", without=may["begin_without"]),
            "repeat": lambda: site.call("steps.repeat"),
            "decline": lambda: site.call("steps.decline", delete=draw.random() < 0.5),
            "withdraw": lambda: site.call("job.withdraw", delete=draw.random() < 0.5),
            "cancel": lambda: site.call("steps.cancel"),
            "amend": lambda: site.call(
                "steps.amend", step=draw.choice(FOUNDERS_STEPS), form=draw.choice(EDITS)
            ),
            "rematch": lambda: site.call("steps.rematch"),
        }
        may = status["may"]
        actions = {name: action for name, action in possible.items() if may[name]}
        if status["step"] in FOUNDERS_STEPS:
            actions["submit"] = lambda: site.call("steps.submit", form=draw.choice(EDITS))
        if may["amend"]:
            actions["amend at once"] = lambda: site.amend(**draw.choice(EDITS[-3:]))
        if may["rejoin"]:
            actions["rejoin"] = lambda: self.rejoin(site)
        if not self.has_added and (await site.call("steps.studies"))["may_add"]:
            actions["add"] = lambda: self.add_study(site)
        return actions | {"crash": site.crash, "forward": lambda: self.go_forward(site)}

    async def add_study(self, founder):
        if founder.peer.node.credentials.site != founder.name:
            return  # a further study would fix the misspelt name
        self.has_added = True
        job = await founder.plan_further(title="Kidneys")
        await founder.call(self.draw.choice(["steps.submit", "steps.cancel"]), job)

    async def rejoin(self, site):
        """Use the invitation for the site's new name, if the founder can send one."""
        founder = self.study.sites[0]
        if not founder.is_up:
            return
        for listed in (await founder.status())["sites"]:
            if listed["name"] in NAMES[site.name] and listed["state"] == "not invited":
                print(site.name, "rejoins as", listed["name"])
                await site.call("steps.rejoin", text=await self.study.invitation(listed["name"]))

    async def use_data(self, site):
        """Accept the matching. A partner enters a factor only where the page shows none."""
        state = await site.call("steps.match")
        for column in state["match"]["columns"]:
            if column["name"] == "weight" and column["factor"] is None and site.name in NAMES:
                print(site.name, "converts to", column["unit"])
                await site.call(
                    "steps.match", columns={"weight": {"factor": FACTORS[column["unit"]]}}
                )
        await site.call("steps.use")

    async def go_forward(self, site):
        """Do what an owner does who wants the answer."""
        status = await site.status()
        step = status["step"]
        if step in ("start", "data") or (
            step == "withdrawn" and status["withdrawal"]["needs_data"]
        ):
            await site.choose()
        elif step in FOUNDERS_STEPS:
            try:
                await site.call("steps.submit", form={"sites": SITES})
            except RpcError as error:
                if not str(error).startswith(IS_SUMMING):
                    raise
                await site.call("steps.cancel")
        elif step == "match" and status["may"]["choose_data"]:
            await self.use_data(site)
        elif step == "match":
            await site.call("steps.cancel")
        elif status["unmatched"]:
            await site.call("steps.rematch")
        elif step in ("approve", "withdrawn"):
            await site.approve()
        elif status["may"]["rejoin"]:
            await self.rejoin(site)
        elif status["may"]["invite"]:
            absent = NAMES.keys() - {joined.name for joined in self.study.sites}
            for other in status["sites"]:
                if other["state"] == "not invited" and other["name"] in absent:
                    await self.study.join(other["name"])

    async def reach_answer(self):
        """Go forward everywhere. The founder amends only if its page gives it a reason."""
        founder = self.study.sites[0]
        for _ in range(16):
            for site in self.study.sites:
                if not site.is_up:
                    await site.start()
                await self.go_forward(site)
            await trio.sleep(3 * SETTLE_S)
            statuses = await self.check()
            if all(status["step"] == "answer" for status in statuses):
                return
            status = statuses[0]
            expected = {site["name"] for site in status["sites"] if site["expected"]}
            if status["may"]["amend"] and expected != set(SITES):
                await founder.call("steps.amend")
            elif status["may"]["repeat"] and any(
                "repeat the" in each["advice"] for each in statuses
            ):
                await founder.call("steps.repeat")
        pytest.fail(str([(each["step"], each["sentence"], each["advice"]) for each in statuses]))

    async def check(self):
        """Check what holds in every state, and return the running sites' statuses."""
        statuses = []
        for site in self.study.sites:
            if not site.is_up:
                continue
            status = await site.status()
            statuses.append(status)
            assert status["sentence"]
            await check_way_on(site, status)
            check_factor(site)
            details = [other["detail"] for other in status["sites"]]
            check_words(" ".join([status["sentence"], status["advice"], *details]))
            finished = {
                run["run"]: (run["answer"], run["has_model"], run["at"])
                for run in await site.runs()
                if run["is_finished"]
            }
            assert self.finished.get(site.name, {}).items() <= finished.items()
            self.finished[site.name] = finished
        return statuses

    async def delete(self, site):
        """Make the calls of `deletion.withdraw`, which needs a socket; then really remove."""
        if not site.is_up:
            await site.start()
        print(site.name, "is deleted at", (await site.status())["step"])
        for study in (await site.call("steps.studies"))["studies"]:
            if study["run"]:
                await site.call("job.runs", study["job"])
                await site.call("job.withdraw", study["job"])
                assert (await site.call("steps.status", study["job"]))["withdrawal"]
        await trio.sleep(SETTLE_S)
        await site.crash()
        deletion.remove(Directory(site.folder, Path("no.sock")))
        assert not site.folder.exists()
        await self.check()


async def check_way_on(site, status):
    """Check that the page offers what its step asks for, and a way back or out."""
    step = status["step"]
    may = status["may"]
    if step in ("start", "data"):
        assert may["choose_data"]
    elif step in ("match", *FOUNDERS_STEPS):
        assert may["cancel"]
    elif status["unmatched"]:
        assert may["rematch"]
    elif step == "approve":
        assert await site.call("steps.approval")
    elif step == "answer" and status["role"] == "founder":
        assert may["amend"]
        assert may["repeat"]
    if status["study"] and not status["withdrawal"]:
        assert may["decline"] != may["withdraw"]


def check_factor(site):
    job = site.peer.job
    if job.posted is None or job.board.unapproved or job.local.is_outside:
        return
    column = job.posted.job.data.columns.get("weight", {})
    factors = job.config.data.matchings.get(job.name, {}).get("factors", {})
    if column.get("kind") == "number" and "weight" in factors:
        assert factors["weight"] == FACTORS[column.get("unit", "")]


def check_words(text):
    print("   ", text)
    assert not JARGON.search(text), text


@pytest.mark.parametrize("seed", seeds(2))
async def test_every_walk_leads_to_an_answer_and_loses_no_result(
    open_study, seed, monkeypatch, tmp_path
):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    async with open_study() as study:
        founder = await study.add("North")
        form = PLAN | {"sites": SITES, "secure_aggregation": seed % 3 == 0}
        await founder.call("steps.save", form=form)
        walk = Walk(study, seed)
        for stretch in range(3):
            for _ in range(walk.draw.randrange(3, 20)):
                await walk.act_at_random()
                await trio.sleep(walk.draw.choice([0.1, 1, SETTLE_S]))
                await walk.check()
            if stretch < 2 or seed % 2 == 0:
                await walk.reach_answer()
        for site in walk.draw.sample(study.sites, len(study.sites)):
            assert walk.finished[site.name]
            await walk.delete(site)
