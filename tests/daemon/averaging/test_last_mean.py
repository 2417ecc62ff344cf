"""Fetching the last mean of a key."""

import dataclasses

import msgspec
import pytest
import torch
import trio

from daemon.storage import audit
from overlay.wire.entries import MemberEntry
from tests.daemon.averaging.callers import average, last_mean, members, together, with_arithmetic
from tests.daemon.averaging.test_averages import intercept


def actions(peer):
    entries, _ = audit.read(peer.config.data_dir)
    return [entry["action"] for entry in entries if entry["action"].startswith("average")]


async def test_a_newcomer_gets_the_last_mean_and_is_in_the_next(peers):
    async with peers() as start:
        a, b, c = await members(start, "abc")
        assert (await last_mean(c)).why == "none"
        for step in range(2):
            mean, _ = await together(average(a, step, keep=True), average(b, 3))
        for peer in (a, b, c, c):
            fetched = await last_mean(peer)
            assert (fetched.number, fetched.peers, fetched.bits) == (2, ["a", "b"], mean.bits)
        sent = (await a.call("privacy.sent"))["sent"]
        assert {row["name"] for row in sent if row["what"] == "kept mean"} == {"b", "c"}
        assert actions(a).count("average.given") == 2
        assert set(actions(c)) == {"average.fetch"}

        mean, _ = await together(average(a, 1), average(b, 1))
        assert mean.took_s < 0.1  # a member that only fetches is not waited for
        assert (await last_mean(c)).why == "not_kept"
        means = await together(average(c, 4, after=3), *(average(p, 1, after_s=1) for p in (a, b)))
    assert [(mean.number, mean.value[0]) for mean in means] == [(4, 2)] * 3


async def test_an_older_mean_is_never_given_as_the_last(peers):
    async with peers() as start:
        a, b, c = await members(start, "abc")
        await together(average(a, 1, keep=True), average(b, 1), average(c, 1))
        await together(average(b, 2), average(c, 2))
        error = await last_mean(a)
        assert error.why == "not_kept"
        assert "mean 2" in error.message
        await together(average(b, 3, keep=True), average(c, 3))
        assert (await last_mean(a)).value[0] == 3


@pytest.mark.parametrize("repeats", [1, 2], ids=["agreed", "kept group"])
@pytest.mark.parametrize(
    ("keeper", "partner", "why"),
    [
        ("ab", "abc", "none"),
        ("abc", "ab", "not_kept"),
        (None, "ab", "not_kept"),
        ("abc", None, None),
    ],
)
async def test_all_members_of_a_mean_must_admit_its_fetcher(peers, repeats, keeper, partner, why):
    def named(names):
        return {"peers": list(names)} if names else {}

    async with peers() as start:
        a, b, c = await members(start, "abc")
        for _ in range(repeats):
            await together(
                average(a, 1, keep=True, **named(keeper)), average(b, 3, **named(partner))
            )
        assert (await last_mean(c, peers=["a"])).why == why
        assert ("average.given" in actions(a)) == (why is None)


@pytest.mark.parametrize("how", ["keeper blocks", "fetcher blocks", "closed study"])
async def test_a_later_decision_of_an_owner_counts(peers, small_job, how):
    async with peers() as start:
        a, b = await members(start, "ab", learner={"enabled": False})
        await average(a, 1, min_peers=1, keep=True)
        if how == "keeper blocks":
            await a.call("train.block", peer="b")
        elif how == "fetcher blocks":
            await b.call("train.block", peer="a")
        else:
            study = dataclasses.replace(small_job.study, sites=("a", "b"), closed=True)
            await a.job.spreader.submit(dataclasses.replace(small_job, study=study))
            assert "closed study" in (await last_mean(a)).message
        assert (await last_mean(b, peers=["a"])).why in ("none", "not_kept")
        assert "kept mean" not in str(await a.call("privacy.sent"))


async def test_no_mean_is_given_without_an_entry_in_the_audit_log(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        await average(a, 1, min_peers=1, keep=True)
        log = a.config.data_dir / audit.FILE
        log.unlink()
        log.mkdir()
        error = await last_mean(b)
    assert (error.why, error.peers) == ("lost", ["a"])
    assert "audit log" in error.message


@pytest.mark.parametrize(
    "spoil",
    [
        lambda file: file[:-4] + b"\xff" * 4,
        lambda file: file[:-4],
        lambda file: file.replace(b"weights", b"weighed"),
        lambda file: file.replace(file.partition(b'{\\"')[2][:8], b"<script>"),
        lambda file: b"\xff" * len(file),
    ],
    ids=["NaN", "short", "no weights", "no id", "no file"],
)
async def test_an_invalid_mean_is_passed_over(peers, spoil):
    async def spoilt(receiver, kind, blob):
        return dataclasses.replace(blob, data=spoil(blob.data))

    async with peers() as start:
        a, b, c = await members(start, "abc")
        await together(average(a, 1, keep=True), average(b, 3, keep=True))
        intercept(a, spoilt)
        assert (await last_mean(c, peers=["a"])).peers == ["a"]
        assert (await last_mean(c, peers=["a"])).why == "lost"
        assert (await last_mean(c)).value[0] == 2


async def test_silence_is_not_taken_for_no_mean(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        await average(a, 1, min_peers=1, keep=True)
        await trio.sleep(1)
        start.cut_off("a")
        error = await last_mean(b, timeout=1)
    assert (error.why, error.peers) == ("timeout", ["a"])


async def test_the_owners_limit_bounds_what_is_kept_and_fetched(peers):
    async with peers() as start:
        (a,) = await members(start, "a", control={"average_mb": 0.01})
        for key in "123":
            await average(a, torch.ones(1000), key=key, min_peers=1, keep=True)
        assert [(await last_mean(a, key=key)).why for key in "123"] == ["not_kept", None, None]
        b = await start("b", control={"average_mb": 0.001})
        await b.until(lambda: a.id in b.overlay.links)
        assert (await last_mean(b, key="3")).why == "too_large"


@pytest.mark.parametrize("keeper", [0, 1])
async def test_peers_without_learners_give_a_mean_to_a_stranger(peers, monkeypatch, keeper):
    def without_learner(*fields):
        return msgspec.structs.replace(MemberEntry(*fields), learner=False)

    monkeypatch.setattr("tests.daemon.conftest.MemberEntry", without_learner)
    async with peers() as start:
        group = await members(start, "ab", learner={"enabled": False})
        assert [link.data for link in group[0].overlay.links.values()] == [None]
        await average(group[keeper], 1, min_peers=1, keep=True)
        mean = await last_mean(group[1 - keeper])
    assert (mean.why, mean.took_s < 1) == (None, True)


async def test_a_daemon_that_is_still_joining_finds_the_mean(peers):
    async with peers() as start:
        start.network.one_way_s = 0.02
        _, a = await members(start, "xa")
        await average(a, 1, min_peers=1, keep=True)
        late = await start("late", prepare=with_arithmetic)
        assert (await last_mean(late)).number == 1


async def test_the_last_mean_is_there_while_the_next_is_copied(peers, monkeypatch):
    run_sync = trio.to_thread.run_sync

    async def slowly(function, *arguments, **options):
        if function == b"".join:
            await trio.sleep(5)
        return await run_sync(function, *arguments, **options)

    async with peers() as start:
        a, b = await members(start, "ab")
        await average(a, 1, min_peers=1, keep=True)
        monkeypatch.setattr(trio.to_thread, "run_sync", slowly)
        second, first = await together(
            average(a, 2, min_peers=1, keep=True), last_mean(b, after_s=1)
        )
    assert (first.number, second.number) == (1, 2)
