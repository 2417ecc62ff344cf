"""A run's record: who was missing, the owners' scores, and which model is final."""

from types import SimpleNamespace

import numpy as np
import pytest
import trio
from safetensors.numpy import load_file

from daemon.control.errors import RpcError
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.scripts.last_complete import LastComplete
from daemon.job.scripts.scores import SharedScores
from daemon.job.state.run_table import RunTable
from daemon.job.training.checkpoint_folders import checkpoint_dir
from daemon.storage.store import StoreFailed
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.protocol.messages import Exported
from tests.daemon.results.test_script_runs import (
    current_run,  # noqa: F401 (a fixture)
    runs_of,
    script_job,
    script_of,
    train,
)
from tests.daemon.unreliable_peers import STEPS, begin, finish, owners_of

ROUNDS = 20


async def exported(peer, folder, **params):
    path = folder / "model.safetensors"
    await peer.call("model.export", path=str(path), **params)
    return load_file(path)["w"]


async def train_together(pair, job, **options_by_name):
    for peer in pair:
        await peer.job.stop(True)
    await pair[0].job.submit(job)
    await pair[1].until(lambda: pair[1].job.run == pair[0].job.run)
    scripts = [
        script_of(peer, **options_by_name.get(name, {}))
        for name, peer in zip("ab", pair, strict=True)
    ]
    for peer in pair:
        await peer.job.stop(False)
    for peer in pair:
        await peer.until_state("finished")
    assert [script.ended().error for script in scripts] == [None, None]


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (None, ""),
        ("script crashes", "no training script is attached to it"),
        ("daemon crashes", "its daemon does not answer"),
        ("script ends", "its training script has ended"),
    ],
)
async def test_a_missing_owner_is_named_and_its_last_model_kept(peers, tmp_path, event, reason):
    a, b, c = owners = owners_of("abc", rounds=ROUNDS, min_peers=2)
    if event == "script ends":
        c.steps_left = 7 * STEPS
    async with peers() as start:
        await begin(start, owners)
        await a.peer.until(lambda: c.peer.progress.position.round == 7)
        if event == "script crashes":
            c.crash_script(lasts_s=1e6)
        elif event == "daemon crashes":
            c.crash()
        await finish([a, b])
        (run,) = await runs_of(a.peer)
        assert (run["state"], run["is_complete"]) == ("finished", not event)
        by_name = {owner["name"]: owner for owner in run["owners"]}
        assert [by_name[name]["rounds"] for name in "ab"] == [ROUNDS, ROUNDS]
        assert by_name["c"]["missing"].startswith(reason)
        if not event:
            assert (run["missing"], run["last_complete_round"]) == ("", None)
            with pytest.raises(RpcError, match="has kept no such model"):
                await exported(a.peer, tmp_path, last_complete=True)
            return
        assert run["missing"].startswith("c took part in ")
        assert 7 <= by_name["c"]["rounds"] <= 8
        assert 7 <= run["last_complete_round"] <= 9
        kept = await exported(a.peer, tmp_path, last_complete=True)
        assert kept.sum() == pytest.approx(STEPS * run["last_complete_round"], abs=STEPS)


async def test_a_dead_owner_is_not_named_with_the_reason_of_an_earlier_absence(peers):
    a, b, c = owners = owners_of("abc", rounds=60, min_peers=2)
    async with peers() as start:
        await begin(start, owners)
        await a.peer.until(lambda: c.peer.progress.position.round == 5)
        c.crash_script(lasts_s=3)
        await a.peer.until(lambda: c.peer.id in a.peer.local.members.left_out)
        await a.peer.until(lambda: c.peer.progress.position.round >= 30)
        c.crash()
        await finish([a, b])
        (run,) = await runs_of(a.peer)
        assert run["missing"].endswith("(its daemon does not answer)")


@pytest.mark.parametrize(
    ("gossip", "training"),
    [({"topology": "random-matching"}, {}), ({}, {"mode": "async"})],
    ids=["changing partners", "async"],
)
async def test_owners_that_mix_only_in_some_rounds_are_not_missing(peers, gossip, training):
    owners = owners_of("abc", {"gossip": gossip}, rounds=ROUNDS, min_peers=3, **training)
    owners[1].work_s *= 2
    async with peers() as start:
        await begin(start, owners)
        await finish(owners)
        runs = [run for owner in owners for run in await runs_of(owner.peer)]
        assert [(run["is_complete"], run["missing"]) for run in runs] == [(True, "")] * 3


async def test_an_owner_that_is_back_for_a_moment_does_not_replace_the_kept_model(tmp_path):
    async def call(command, _):
        exports.append(number)
        return Exported(command.path, 0), b""

    exports = []
    job = script_job(rounds=40)
    files = PendingFiles(None, None, None)
    kept = LastComplete(
        None, SimpleNamespace(call=call), files, job=job, folder=tmp_path, have_trained=set()
    )
    absent = {1, 5, 6, 8, 9, 12, 20, 39}
    for number in range(1, 41):
        training = {"a"} if number in absent else {"a", "b"}
        await kept.after_round(number, training, are_all_training=number not in absent)
    assert exports == [5, 20]


async def test_a_run_that_was_split_stays_incomplete(peers):
    first, *_ = owners = owners_of("abcd", rounds=10, min_peers=2)
    async with peers() as start:
        await begin(start, owners)
        await first.peer.until(lambda: all(o.peer.progress.position.round >= 2 for o in owners))
        start.cut_off("c", "d")
        await finish(owners)
        start.cut_off()
        await trio.sleep(60)
        assert [(await runs_of(owner.peer))[0]["is_complete"] for owner in owners] == [False] * 4


async def test_a_script_that_dies_before_the_first_round_is_missed(peers):
    a, b, c = owners = owners_of("abc", rounds=3, min_peers=2)
    c._script_returns_at = 1e6
    async with peers() as start:
        await begin(start, owners)
        with c.peer.job.expected_script.running():
            await trio.sleep(8)
        await finish([a, b])
        assert (await runs_of(a.peer))[0]["missing"].startswith("c took part in none of 3 rounds")


async def test_an_owner_of_the_run_before_is_missed_until_it_is_blocked(peers):
    async with peers() as start:
        a, b = pair = [await start("a"), await start("b")]
        await train_together(pair, script_job(1, min_peers=2))
        await b.job.stop(True)
        for number in (2, 3):
            await train(a, script_job(number))
        await a.job.block(b.id, True)
        await train(a, script_job(4))
        runs = await runs_of(a)
        assert [run["is_complete"] for run in runs] == [True, False, False, True]
        assert runs[2]["missing"] == (
            "b took part in none of 3 rounds (its owner has stopped training)"
        )


def with_outputs(records, right):
    targets = np.arange(records) % 2
    outputs = np.where(np.arange(records) < right, targets, 1 - targets) - 0.5
    return {"evaluate": lambda: {"outputs": outputs, "targets": targets}}


async def test_scores_are_shared_by_consent_and_within_the_limits(peers):
    async def shared_accuracy(number, records, right):
        job = script_job(number, min_peers=2)
        await train_together(pair, job, a=with_outputs(40, 40), b=with_outputs(records, right))
        run = (await runs_of(a))[-1]
        theirs = next(owner for owner in run["owners"] if not owner["is_me"])
        return theirs["metrics"].get("accuracy"), run["mean_metrics"].get("accuracy")

    async with peers() as start:
        a, b = pair = [await start("a"), await start("b")]
        assert await shared_accuracy(1, 120, 60) == (None, None)
        scores = SharedScores(b.job.local, b.job.notices)
        scores.allow(is_allowed=True)
        scores.post(b.job.posted.job)
        await trio.sleep(2)
        assert (await runs_of(a))[0]["mean_metrics"]["accuracy"] == 100 / 160
        assert await shared_accuracy(2, 120, 90) == (0.75, 130 / 160)
        assert await shared_accuracy(3, 122, 90) == (None, None)  # it would tell of two records
        assert await shared_accuracy(4, 12, 6) == (None, None)  # six of each class
        assert "6 records or groups of one class" in b.saw("share.withheld")[-1]["reason"]
        scores.allow(is_allowed=False)
        assert await shared_accuracy(5, 120, 90) == (None, None)
        assert "scores" in {entry["what"] for entry in (await b.call("privacy.sent"))["sent"]}


async def test_the_first_report_after_the_end_is_of_the_final_model(peers):
    def report_early(peer, _):
        if peer.round == 1:
            peer.report(val=1.0, other=2.0)

    async with peers() as start:
        a = await start("a")
        await train(a, script_job(1), after=report_early)
        (run,) = await runs_of(a)
        assert run["earlier_metrics"] == {"val": 1, "other": 1}
        for value in (0.5, 0.25):
            await a.call("script.report", run=run["run"], metrics={"val": value, "dice": value})
        (run,) = await runs_of(a)
        assert (run["metrics"]["val"], run["metrics"]["dice"]) == (0.5, 94.0)
        assert run["earlier_metrics"] == {"other": 1}


async def test_a_lost_final_checkpoint_is_fetched_from_a_partner_or_refused(peers, tmp_path):
    def lose_final(peer, run):
        """Put the other run's weights there, as if they were an earlier state."""
        folder = checkpoint_dir(peer.config.data_dir, run)
        other = checkpoint_files(checkpoint_dir(peer.config.data_dir, peer.job.run))[0]
        checkpoint_files(folder)[0].write_bytes(other.read_bytes())

    async with peers() as start:
        a, b = pair = [await start("a"), await start("b")]
        for name, rounds in (("fold0", 3), ("fold1", 4), ("fold2", 1)):
            await train_together(pair, script_job(1, name, rounds=rounds, min_peers=2))
        first, second, _ = (run["run"] for run in await runs_of(a))
        lose_final(a, first)
        assert (await exported(a, tmp_path, run=first)).tolist() == [94.0] * 4
        lose_final(a, second)
        lose_final(b, second)
        with pytest.raises(RpcError, match="could not be fetched"):
            await exported(a, tmp_path, run=second)
        with pytest.raises(RpcError, match="could not be fetched"):
            await a.call("script.fetch_model", name="fold1", max_bytes=16)
        assert not list(a.config.data_dir.glob("checkpoints/received*"))


def test_what_a_full_disk_refuses_is_known_and_written_later():
    class Store(dict):
        is_full = True

        def put(self, values):
            if self.is_full:
                raise StoreFailed("full")
            self.update(values)

    store = Store()
    table = RunTable(store)
    table.put({"key": "value"})
    assert (table.get("key"), store) == ("value", {})
    store.is_full = False
    table.put({})
    assert store == {"key": "value"}
