"""`average` between peers in memory."""

import dataclasses
import json
import weakref

import pytest
import torch
import trio

from daemon.averaging import arithmetic, averages
from daemon.job.state.topics import AVERAGES
from daemon.storage import audit
from learner.job.reading import job_from_table
from learner.protocol.shared_memory import Pool
from tests.daemon.averaging.callers import average, members, together

ABC = ["a", "b", "c"]


def intercept(peer, change):
    """Pass the blobs that a peer serves through `await change(receiver, kind, blob)`."""
    provide = peer.catalogue.averages.provide

    async def changed(receiver, want):
        return await change(receiver, want.stream.split()[0], await provide(receiver, want))

    peer.catalogue.averages.provide = changed


def state_dict(seed):
    random = torch.Generator().manual_seed(seed)
    floats = [torch.float64, torch.float32, torch.float16, torch.bfloat16]
    tensors = {str(dtype): torch.randn(7, 3, generator=random).to(dtype) for dtype in floats}
    for dtype in (torch.int32, torch.int16, torch.int8, torch.uint8, torch.bool):
        tensors[str(dtype)] = torch.randint(3, (5,), generator=random).to(dtype)
    tensors["large"] = torch.randn(150_001, generator=random)
    return {**tensors, "steps": torch.tensor(100_000 + seed), "empty": torch.zeros(0, 2)}


@pytest.mark.parametrize("masked", [False, True])
async def test_all_get_the_same_bits_of_the_weighted_mean_in_each_type(peers, masked):
    given = [state_dict(seed) for seed in range(3)]
    weights = [0.5, 1, 2]
    async with peers(certified=True) as start:
        group = await members(start, ABC)
        calls = zip(group, given, weights, strict=True)
        means = await together(
            *(average(p, x, weight=w, peers=ABC, masked=masked) for p, x, w in calls)
        )
        sent = (await group[0].call("privacy.sent"))["sent"]
    assert [mean.peers for mean in means] == [ABC] * 3
    assert len({mean.bits for mean in means}) == 1
    assert means[0].took_s < 0.1  # no grace, because all have called
    for name, value in given[0].items():
        true = sum(w * x[name].double() for x, w in zip(given, weights, strict=True)) / 3.5
        true = true if value.is_floating_point() else true.round()
        tolerance = {"atol": 1e-6, "rtol": 0} if masked and value.itemsize > 2 else {}
        torch.testing.assert_close(means[0].value[name], true.to(value.dtype), **tolerance)
    kinds = {"masked tensor" if masked else "tensor", "mean"}
    assert {(row["name"], row["what"]) for row in sent} == {(n, k) for n in "bc" for k in kinds}
    assert sum(row["bytes"] for row in sent) / len(means[0].bits) == pytest.approx(4 / 3, abs=0.01)
    assert '"average"' in (group[0].config.data_dir / audit.FILE).read_text()


async def test_small_numbers_keep_their_precision_beside_large_ones(peers):
    x = torch.tensor([1e300, 1e-300, 1 + 2**-50], dtype=torch.float64)
    async with peers() as start:
        a, b = await members(start, "ab")
        mean, _ = await together(average(a, x), average(b, x))
    assert torch.equal(mean.value, x)


@pytest.mark.parametrize("numbers", [[0.01, 0.5, -1e9], [7, 2**40], [1e30]])
async def test_what_a_masked_sum_would_round_away_is_refused(peers, numbers):
    async with peers() as start:
        a, *_ = await members(start, ABC)
        assert (await average(a, torch.tensor(numbers), peers=ABC, masked=True)).why == "values"


async def test_after_one_block_two_average_in_time_and_the_third_hears_why(peers):
    async with peers() as start:
        group = await members(start, ABC)
        await group[0].call("train.block", peer="c")
        answers = await together(*(average(peer, 1, timeout=4) for peer in group))
    assert ["blocks" in answer.message for answer in answers if answer.why] == [True]


async def test_masked_shares_do_not_show_the_tensor(peers):
    shares = []

    async def keep(receiver, kind, blob):
        if kind == "share":
            shares.append(bytes(blob.data))
        return blob

    async with peers() as start:
        group = await members(start, ABC)
        intercept(group[0], keep)
        await together(*(average(p, torch.ones(30_000), peers=ABC, masked=True) for p in group))
    assert [len(set(share)) for share in shares] == [256, 256]


async def test_a_caller_within_the_grace_is_in_and_a_later_one_is_told(peers):
    async with peers() as start:
        a, b, c, d = await members(start, "abcd")
        *means, late = await together(
            average(a, 1),
            average(b, 2, after_s=10),
            average(c, 6, after_s=11.5),
            average(d, 9, after_s=13),
        )
        assert [(mean.peers, mean.value[0]) for mean in means] == [(ABC, 3)] * 3
        assert (late.why, late.took_s) == ("late", 0)
        again = await together(*(average(peer, 4) for peer in (a, b, c, d)))
        assert [len(mean.peers) for mean in again] == [4] * 4


async def test_the_grace_begins_anew_with_a_new_quorum_and_leaves_time_for_the_sum(peers):
    async with peers() as start:
        a, b, c, d = await members(start, "abcd")
        mean, *_ = await together(
            average(a, 1),
            average(b, 1, leaves_after_s=1),
            average(c, 1, after_s=10),
            average(d, 1, after_s=10.2),
        )
        assert mean.peers == ["a", "c", "d"]
        mean, _ = await together(average(a, 1, timeout=3), average(c, 1, after_s=2))
        assert (mean.why, mean.peers) == (None, ["a", "c"])


@pytest.mark.parametrize("ahead", [0, 1])
async def test_peers_without_learners_get_over_a_lost_link(peers, ahead):
    cuts = []

    async def cut(receiver, kind, blob):
        if kind == "slice" and not cuts:
            cuts.append(receiver)
            await trio.sleep(1)
            group[ahead].overlay.links[receiver].scope.cancel()
            await trio.sleep(0.1)
        return blob

    async with peers() as start:
        group = await members(start, "ab")
        for peer in group:
            peer.overlay.describe_me(learner=False)
        intercept(group[ahead], cut)
        means = await together(*(average(peer, 1) for peer in group))
    assert [(mean.why, mean.took_s < 5) for mean in means] == [(None, True)] * 2


@pytest.mark.parametrize("number", [1.0, torch.nan])
async def test_a_failed_call_frees_its_tensor_without_the_garbage_collector(
    peers, monkeypatch, number
):
    leases = []
    allocate = Pool.allocate

    def watched(pool, size_bytes):
        memory = allocate(pool, size_bytes)
        leases.append(weakref.ref(memory.obj))
        return memory

    monkeypatch.setattr(Pool, "allocate", watched)
    async with peers() as start:
        (a,) = await members(start, "a")
        assert (await average(a, torch.full((50_000,), number), timeout=1)).why
        assert [lease() for lease in leases] == [None]


async def test_a_loop_with_one_key_stays_in_step_and_within_the_rate_limit(peers, monkeypatch):
    monkeypatch.setattr(averages, "BURST_S", 0)

    async def loop(peer, offset):
        return [(await average(peer, step + offset)).value[0] for step in range(20)]

    async with peers() as start:
        a, b = await members(start, "ab")
        began = trio.current_time()
        assert await together(loop(a, -1), loop(b, 1)) == [list(range(20))] * 2
        assert trio.current_time() - began > 19 * 2 / averages.NOTES_PER_S


async def test_keys_do_not_mix_and_open_calls_are_limited(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        calls = [average(a, n, key=n) for n in range(4)]
        calls += [average(b, n, key=n, after_s=2) for n in range(4)]
        *means, same, fifth = await together(
            *calls, average(a, 9, key=0, after_s=1), average(a, 9, key=9, after_s=1)
        )
    assert [mean.value[0] for mean in means] == [0, 1, 2, 3] * 2
    assert (same.why, fifth.why) == ("busy", "busy")


@pytest.mark.parametrize("masked", [False, True])
async def test_a_crash_costs_a_retry_unless_the_sum_is_masked(peers, masked):
    async def crash(*_):
        group[3].vanish()
        await trio.sleep_forever()

    async with peers() as start:
        group = await members(start, "abcd")
        intercept(group[3], crash)
        *means, crashed = await together(
            *(average(p, n, peers=[*"abcd"], masked=masked) for n, p in enumerate(group))
        )
    assert crashed.why == "failed"
    if masked:
        assert [(mean.why, mean.peers) for mean in means] == [("lost", ["d"])] * 3
    else:
        assert [(mean.peers, mean.value[0]) for mean in means] == [(ABC, 1)] * 3
        assert group[0].saw("average.retry")


async def test_a_member_that_lacks_the_slice_of_a_crashed_one_gets_the_same_mean(peers):
    async def crash(receiver, kind, blob):
        if (receiver, kind) == (b.id, "slice"):
            await trio.sleep(1)
            c.vanish()
            await trio.sleep_forever()
        return blob

    async with peers() as start:
        a, b, c = await members(start, ABC)
        intercept(c, crash)
        *means, _ = await together(average(a, 1), average(b, 2), average(c, 6))
    assert [(mean.peers, mean.value[0]) for mean in means] == [(ABC, 3)] * 2


async def test_a_client_that_has_gone_is_not_in_the_mean(peers):
    async with peers() as start:
        a, b, c = await members(start, ABC)
        _, mean, _ = await together(
            average(a, 9, leaves_after_s=1), average(b, 1, after_s=2), average(c, 3, after_s=2)
        )
    assert (mean.peers, mean.value[0]) == (["b", "c"], 2)


@pytest.mark.parametrize(
    ("x", "parameters", "words"),
    [
        (torch.zeros(4), {}, "the tensor 'value' is F32[5] here and F32[4] at c"),
        (torch.zeros(5).double(), {}, "F64[5] at c"),
        ({"w\x1b": torch.zeros(5)}, {}, "c has the tensor 'w"),
        (1, {"masked": True, "peers": ABC}, "masking is off here"),
        ({f"{n:060}": torch.zeros(1) for n in range(900)}, {}, "is 1 here and 900 at c"),
    ],
)
async def test_another_layout_is_named_at_all_callers(peers, x, parameters, words):
    async with peers() as start:
        a, b, c = await members(start, ABC)
        errors = await together(average(a, 1), average(b, 1), average(c, x, **parameters))
    assert [error.why for error in errors] == ["shapes"] * 3
    assert words in errors[0].message
    assert "\x1b" not in errors[0].message


async def test_nan_stays_at_home_and_the_timeout_names_who_is_missing(peers):
    bad = {"good": torch.ones(3), "worse": torch.tensor([1, float("nan")])}
    async with peers() as start:
        a, b = await members(start, "ab")
        waited, refused = await together(average(a, 1, timeout=7), average(b, bad))
        assert not (await b.call("privacy.sent"))["sent"]
    assert (refused.why, refused.peers) == ("values", ["b"])
    assert "'worse'" in refused.message
    assert (waited.why, waited.peers, waited.took_s) == ("timeout", ["b"], pytest.approx(7))


@pytest.mark.parametrize("spoilt", ["share", "slice"])
async def test_nan_from_another_daemon_is_named(peers, spoilt):
    async def spoil(receiver, kind, blob):
        return dataclasses.replace(blob, data=b"\xff" * len(blob.data)) if kind == spoilt else blob

    async with peers() as start:
        a, b = await members(start, "ab")
        intercept(b, spoil)
        error, _ = await together(average(a, 1), average(b, 1, timeout=3))
    assert (error.why, error.peers) == ("values", ["b"])


async def test_a_timeout_during_the_transfer_names_the_slow_member(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        intercept(b, lambda *_: trio.Event().wait())
        error, _ = await together(average(a, 1, timeout=3), average(b, 1, timeout=4))
    assert "within 3 s: the data of b have not arrived" in error.message


@pytest.mark.parametrize("how", ["peers", "block"])
async def test_a_member_that_is_not_admitted_gets_nothing(peers, how):
    async with peers() as start:
        a, b, c = await members(start, ABC)
        named = {"peers": ["a", "b"]} if how == "peers" else {}
        if how == "block":
            await together(a.call("train.block", peer="c"), b.call("train.block", peer="c"))
        mean, _, outside = await together(
            average(a, 1, **named), average(b, 3, **named), average(c, 9, timeout=5)
        )
        assert {row["name"] for row in (await a.call("privacy.sent"))["sent"]} == {"b"}
    assert (mean.peers, mean.value[0], outside.why) == (["a", "b"], 2, "timeout")


async def test_the_weight_zero_follows_and_one_member_may_be_enough(peers):
    async with peers() as start:
        a, b = await members(start, "ab")
        mean, _ = await together(average(a, 1, weight=0), average(b, 3))
        assert mean.value[0] == 3
        errors = await together(average(a, 1, weight=0), average(b, 3, weight=0))
        assert ["all weights are 0" in error.message for error in errors] == [True, True]
        alone = await average(a, 7, min_peers=1)
        assert (alone.peers, alone.value[0]) == (["a"], 7)


@pytest.mark.parametrize(
    ("settings", "parameters", "why", "words"),
    [
        ({"privacy": {"require": True}}, {"masked": True}, "refused", "privacy.require"),
        ({"privacy": {"epsilon": 8.0}}, {"masked": True}, "refused", "privacy.epsilon"),
        ({"privacy": {"secure_aggregation": True}}, {}, "refused", "masked=True"),
        ({"control": {"average_mb": 1e-5}}, {}, "too_large", "control.average_mb"),
        ({}, {"masked": True}, "invalid", "3 to 16 named"),
        ({}, {"masked": True, "peers": ["a", "b", "b"]}, "invalid", "3 to 16 named"),
        ({}, {"masked": True, "peers": ABC, "weight": 0}, "invalid", "positive weight"),
        ({}, {"peers": ["z"], "timeout": 1}, "invalid", "no known peer is called 'z'"),
        ({}, {"peers": ["b"], "min_peers": 3}, "invalid", "admits only 2"),
        ({}, {"weight": "nan"}, "invalid", "weight"),
        ({}, {"min_peers": 17}, "invalid", "16"),
        ({}, {"key": "k" * 257}, "invalid", "256"),
        ({}, {"timeout": 8 * 86400}, "invalid", "timeout"),
        ({}, {"maskd": True}, "invalid", "maskd"),
    ],
)
async def test_a_refusal_names_its_reason(peers, settings, parameters, why, words):
    async with peers() as start:
        a, *_ = await members(start, ABC, **settings)
        error = await average(a, 1, **parameters)
    assert not error.was_read
    assert error.why == why
    assert words in error.message


async def test_a_closed_study_needs_named_members(peers, small_job):
    study = dataclasses.replace(small_job.study, sites=("a", "b"), closed=True)
    async with peers() as start:
        a, _ = await members(start, "ab", learner={"enabled": False})
        await a.job.spreader.submit(dataclasses.replace(small_job, study=study))
        assert "closed study" in (await average(a, 1)).message
        assert (await average(a, 1, peers=["a"], min_peers=1)).peers == ["a"]


async def test_no_mean_leaves_beside_a_private_job_for_scripts(peers):
    table = {"model": {"name": "script"}, "privacy": {"mechanism": "records"}}
    async with peers() as start:
        a, _ = await members(start, "ab", learner={"enabled": False})
        await a.job.spreader.submit(job_from_table(table, source="test"))
        assert "is private" in (await average(a, 1, min_peers=1)).message
        await a.job.spreader.submit(job_from_table({"model": table["model"]}, source="test"))
        assert (await average(a, 1, peers=["a"], min_peers=1)).peers == ["a"]


async def test_bodies_that_are_no_safetensors_are_refused(peers):
    def file(data=bytes(4), **changes):
        entry = {"dtype": "F32", "shape": [1], "data_offsets": [0, 4], **changes}
        header = json.dumps({"x": entry}).encode()
        return len(header).to_bytes(8, "little") + header + data

    bodies = [b"", b"[1, 2, 3, 4]", bytes(8), file(bytes(3)), file(bytes(5)), file(dtype="C64")]
    bodies += [
        file(shape=[-1]),
        file(data_offsets=[4, 8]),
        file(b"", shape=[0], data_offsets=[0, 0]),
    ]
    async with peers() as start:
        (a,) = await members(start, "a")
        assert {(await average(a, body)).why for body in bodies} == {"invalid"}


async def test_the_process_is_replaced_and_ends_with_the_notice_when_idle(peers, monkeypatch):
    monkeypatch.setattr(arithmetic, "IDLE_S", 2)
    monkeypatch.setattr(averages, "LINKED_S", 4)
    async with peers() as start:
        (a,) = await members(start, "a")
        await average(a, 1, min_peers=1)
        a.learner.die()
        assert (await average(a, 1, min_peers=1)).peers == ["a"]
        assert a.catalogue.notices.own(AVERAGES.name).text
        await a.learner.died()
        await a.until(lambda: not a.catalogue.notices.own(AVERAGES.name).text)


async def test_sixteen_of_a_larger_network_link_up_and_a_further_one_is_told(peers):
    async with peers() as start:
        start.network.one_way_s = 0.03
        group = await members(start, [f"p{n:02}" for n in range(24)])
        await trio.sleep(30)
        assert len(group[5].overlay.links) < 15
        answers = await together(*(average(p, torch.ones(400_000)) for p in group[7:]))
        sent = [peer.overlay.traffic() for peer in group[7:]]
    means = [answer for answer in answers if answer.why is None]
    assert [len(mean.peers) for mean in means] == [16] * 16
    assert ["at most 16" in answer.message for answer in answers if answer.why] == [True]
    assert max(traffic.data_sent for traffic in sent) < 2 * 1_600_000


@pytest.mark.parametrize(
    ("limit", "why"),
    [
        ("daemon.api.average.MAX_HEADER_BYTES", "too_large"),
        ("daemon.averaging.averages.MAX_USERS", "busy"),
    ],
)
async def test_too_many_tensors_or_users_are_refused_at_once(peers, monkeypatch, limit, why):
    monkeypatch.setattr(limit, -1)
    async with peers() as start:
        [a] = await members(start, ["a"])
        error = await average(a, 1)
    assert error.why == why
    assert error.took_s < 1
