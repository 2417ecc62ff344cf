"""A version that gives away more than the one before waits for an approval that names it."""

import json

import pytest

from daemon.job.posting.protection import Protection
from daemon.storage.store import PrivateSteps
from learner.job.reading import job_from_table
from tests.daemon.job.posting.test_approval_keeper import (
    approved,
    member,
    members,
    secure,
    submitted,
)

SCRIPT = {"model": {"name": "script"}}
PLAIN = SCRIPT | {"algorithm": "dpsgd"}
CORRECTED = SCRIPT | {"algorithm": "scaffold"}
NEVER = {"learner": {"approve": "never"}}
COLUMNS = {
    "age": {"kind": "number"},
    "town": {"kind": "left out"},
    "died": {"kind": "yes/no", "predict": True},
}
TABLE = {"model": {"name": "linear"}, "data": {"columns": COLUMNS}}


def private(job=SCRIPT, **privacy):
    return job | {"privacy": {"mechanism": "records", "epsilon": 1.0, **privacy}}


def robust(**keys):
    return PLAIN | {"robust": keys}


def with_columns(**columns):
    return TABLE | {"data": {"columns": COLUMNS | columns}}


def study(sites="ABC", statistics=None, **keys):
    asked = {"table_one": True, **(statistics or {})}
    return TABLE | {"study": {"sites": list(sites), **keys}, "statistics": asked}


def weakening(before, now, *, has_own_source=True):
    first, second = (job_from_table(table, source="") for table in (before, now))
    protection = Protection.of(first, has_own_source=has_own_source)
    return protection.weakened_by(second, has_own_source=has_own_source)


@pytest.mark.parametrize(
    ("before", "now", "reason"),
    [
        (private(), SCRIPT, "drops differential privacy"),
        (
            TABLE,
            TABLE | {"algorithm": {"weighting": "samples"}},
            "exact number of training records",
        ),
        (private(), private(epsilon=1.5), "raises ε from 1 to 1.5"),
        (private(), private(epsilon=0.5, delta=0.01), "raises δ from 1e-05 to 0.01"),
        (secure(min_peers=4), secure(min_peers=3), "lowers the smallest group from 4 to 3"),
        (study(), study(without=["C"]), "no longer masks your totals"),
        (study(), study("ABCD"), "would also use totals with D"),
        (study(closed=True), study(), "to any member of the network"),
        (study(), study(statistics={"regression": "logistic"}), "statistics.regression"),
        (study(), study(evaluation="held-out"), "an evaluation"),
        (study(statistics={"only": True}), study(), "your records for training"),
        ({"model": {"name": "script", "buffers": "keep"}}, SCRIPT, "the model's buffers"),
        ({"model": {"personal": ["head.*"]}}, {}, "all layers"),
        (TABLE, with_columns(town={"kind": "number"}), "the column 'town'"),
        (TABLE, {"model": {"name": "linear"}, "data": {"source": "own"}}, "all columns"),
        (PLAIN, CORRECTED, "would also send the mean gradient"),
        (secure() | PLAIN, secure() | CORRECTED, "would also send the mean gradient"),
        (TABLE, TABLE | {"algorithm": "gt"}, "would also send the mean gradient"),
        (TABLE, TABLE | {"algorithm": {"weighting": "samples"}}, "number of training records"),
        (TABLE, TABLE | {"training": {"patience": 3}}, "when the model stops improving"),
        (TABLE, PLAIN, "your validation scores"),
        (robust(liars=1), PLAIN, "drops its robust rule"),
        (robust(liars=1), robust(liars=1, rule="mean"), "drops its robust rule"),
        (robust(rule="own.rules:median"), PLAIN, "drops its robust rule"),
        (robust(liars=2), robust(liars=1), "lowers robust.liars from 2 to 1"),
    ],
)
def test_a_version_gives_away_more(before, now, reason):
    assert reason in weakening(before, now)


@pytest.mark.parametrize(
    ("before", "now"),
    [
        (SCRIPT, private()),
        (private(), private(epsilon=0.5, clip=4.0)),
        (secure(min_peers=3), secure(min_peers=4, rounds=9)),
        (study("ABCD"), study("ABCD", without=["D"])),
        (study(), TABLE),
        ({"model": {"name": "linear"}, "data": {"source": "own"}}, TABLE),
        ({}, {"model": {"personal": ["head.*"]}}),
        (with_columns(town={"kind": "number"}), TABLE),
        (CORRECTED, PLAIN),
        (PLAIN, PLAIN | {"plan": {"bits": 3}}),
        (PLAIN, PLAIN | {"training": {"mode": "async"}}),
        (PLAIN, SCRIPT | {"algorithm": {"weighting": "samples"}}),  # as a script's fit does
        (TABLE, secure() | TABLE),
        (robust(liars=1), robust(liars=2, rule="median")),
    ],
)
def test_a_version_gives_away_no_more(before, now):
    assert weakening(before, now) == ""


def test_the_jobs_source_counts_unless_the_owner_has_named_one():
    before, now = ({"data": {"source": f"npz:/{name}.npz"}} for name in ("scans", "letters"))
    assert "the data npz:/letters.npz" in weakening(before, now, has_own_source=False)
    assert weakening(before, now, has_own_source=True) == ""


async def test_a_scripts_owner_keeps_its_privacy_through_other_jobs_and_a_restart(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        await submitted(a, private(), b)
        assert not b.job.board.unapproved
        await submitted(a, {"model": {"name": "linear"}}, b)  # with public data
        assert not b.job.board.unapproved
        run = await submitted(a, private(epsilon=50.0), b)
        assert "raises ε from 1 to 50" in (await b.call("job.show"))["weakening"]
    async with peers() as start:
        b = await member(start, "b", **NEVER)
        assert "raises ε from 1 to 50" in b.job.board.unapproved
        await b.call("job.approve", run=run)
        shown = await b.call("job.show")
        assert (shown["unapproved"], shown["weakening"]) == ("", "")


async def test_a_version_that_only_waited_may_have_been_read(peers):
    async with peers() as start:
        a, b = await members(start, "ab", learner={"approve": "always"})
        await b.call("job.approve", run=await submitted(a, SCRIPT, b), later=True)
        await submitted(a, private(), b)
        await submitted(a, SCRIPT, b)
        assert "drops differential privacy" in b.job.board.unapproved


async def test_an_owner_who_is_never_asked_keeps_only_what_it_has_approved(peers):
    async with peers() as start:
        a, b = await members(start, "ab", **NEVER)
        await submitted(a, private(), b)
        await submitted(a, SCRIPT, b)
        assert not b.job.board.unapproved
        await b.call("job.approve", run=await submitted(a, private(), b))
        await submitted(a, SCRIPT, b)
        assert "drops differential privacy" in b.job.board.unapproved


async def test_submitting_a_copy_of_a_waiting_version_does_not_approve_it(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        await submitted(a, private(), b)
        await submitted(a, SCRIPT, b)
        answer = await b.call("job.submit", job=SCRIPT | {"training": {"rounds": 7}})
        assert "drops differential privacy" in answer["approval"]
        await submitted(b, private(epsilon=0.5))
        assert not b.job.board.unapproved
        await submitted(b, private(epsilon=2.0))  # the owner's own decision
        assert not b.job.board.unapproved


async def test_a_file_that_names_neither_the_model_nor_the_privacy_keeps_both(peers):
    async with peers() as start:
        a = await member(start, "a")
        await submitted(a, private())
        answer = await a.call("job.submit", toml="training.evaluate_every = 1")
        job = a.job.posted.job
        assert (job.trains_script, job.privacy.epsilon, job.training.evaluate_every) == (True, 1, 1)
        assert "approval" not in answer
        again = await a.call("job.submit", toml="training.evaluate_every = 1")
        assert again["run"] == answer["run"]


async def test_a_whole_job_without_privacy_waits_for_its_own_author(peers):
    async with peers() as start:
        a = await member(start, "a")
        await submitted(a, private())
        answer = await a.call("job.submit", job=SCRIPT, replace=True)
        assert "drops differential privacy" in answer["approval"]
        await a.call("job.approve", run=answer["run"])
        assert not a.job.board.unapproved


async def test_an_owner_who_is_never_asked_keeps_the_members_that_it_has_approved(peers):
    async with peers() as start:
        a, b, c = await members(start, "abc", **NEVER)
        await b.call("job.approve", run=await submitted(a, secure(min_peers=3) | SCRIPT, b))
        await member(start, "d", present=[a, b, c])
        await submitted(a, secure(min_peers=3, rounds=7) | SCRIPT, b)
        assert approved(b) == "abc"


async def test_a_scripts_next_version_counts_no_further_members(peers):
    async with peers() as start:
        a, b, c = await members(start, "abc")
        await submitted(a, secure(min_peers=3) | SCRIPT, b)
        b.local.approvals.close()  # as at the first sum
        await member(start, "d", present=[a, b, c])
        run = await submitted(a, secure(min_peers=3, rounds=7) | SCRIPT, b)
        assert (b.job.board.unapproved, approved(b)) == ("", "abc")
        assert (await b.call("job.show"))["weakening"].endswith("secure aggregation: d")
        await b.call("job.approve", run=run)
        assert (approved(b), (await b.call("job.show"))["weakening"]) == ("abcd", "")


async def test_the_protection_that_0_8_0_has_stored_holds(peers):
    async with peers() as start:
        a, b = await members(start, "ab", learner={"approve": "always"})
        await b.call("job.approve", run=await submitted(a, private(), b))
        await submitted(a, SCRIPT, b)
        b.store.put({"protection": "", "smallest_group": "3", "recipients": "[]"})
    async with peers() as start:
        b = await member(start, "b")
        assert "drops differential privacy, and drops secure" in b.job.board.unapproved


@pytest.mark.parametrize(("limit", "waits"), [({}, True), ({"epsilon": 8.0}, False)])
async def test_a_scripts_owner_is_asked_before_it_spends_another_epsilon(peers, limit, waits):
    async with peers() as start:
        a = await member(start, "a")
        b = await member(start, "b", present=[a], privacy=limit)
        await submitted(a, private(), b)
        run = await submitted(a, private() | {"seed": 2}, b)  # the first has spent nothing
        b.local.store.add_private_steps(PrivateSteps(run, 0.1, 1.0, 10))
        assert not b.job.board.unapproved
        run = await submitted(a, private() | {"seed": 3}, b)
        assert ("would spend another ε = 1" in b.job.board.unapproved) == waits
        await b.call("job.approve", run=run, later=True)
        await submitted(a, private() | {"seed": 4}, b)
        assert not b.job.board.unapproved


async def test_the_owner_of_a_script_is_asked_before_it_sends_gradients(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        await b.call("job.approve", run=await submitted(a, PLAIN, b), later=True)
        run = (await a.call("job.submit", job=SCRIPT | {"plan": {"bits": 3}}))["run"]
        await b.until(lambda: b.job.run == run)
        assert (b.job.posted.job.algorithm.name, b.job.board.unapproved) == ("dpsgd", "")
        run = await submitted(a, SCRIPT, b)  # gossipd chooses scaffold
        assert "would also send the mean gradient" in b.job.board.unapproved
        await b.call("job.approve", run=run)
        assert not b.job.board.unapproved


@pytest.mark.parametrize("settings", [{}, NEVER])
async def test_the_protection_that_0_9_0_has_stored_gets_its_kinds_and_its_rule(peers, settings):
    async with peers() as start:
        a, b = await members(start, "ab", **settings)
        await b.call("job.approve", run=await submitted(a, robust(liars=1), b))
        await submitted(a, robust(liars=1) | {"seed": 2}, b)
        stored = json.loads(b.store.get("protection"))
        del stored["sends"], stored["liars"]
        b.store.put({"protection": json.dumps(stored)})
    async with peers() as start:
        a, b = await members(start, "ab", **settings)
        assert not b.job.board.unapproved
        await submitted(a, CORRECTED, b)
        assert "drops its robust rule" in b.job.board.unapproved
        assert "the mean gradient" in b.job.board.unapproved
