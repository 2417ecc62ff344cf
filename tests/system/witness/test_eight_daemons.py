"""What one of eight real daemons learns of the others' updates in a job with secure aggregation.

One run serves all tests (`play`). No round is summed before the test opens it, so each fault comes
at the same step on any machine. In two of its rounds the learners are broken on purpose: the search
has to find the updates that leak there, and no other one.

The records are random numbers, so the members' updates are independent. With real data they
resemble each other, and so their sum; that is no property of the protocol.
"""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgpack
import numpy as np
import pytest
from safetensors.numpy import load_file

from cli.local.daemons import LocalPeer, is_finished, local_peer
from daemon.storage.backup import back_up, restore
from learner.protocol.sums import CHECK_BYTES
from tests.system.swarm import Swarm, assert_sound, links, open_swarm
from tests.system.waiting import wait_until
from tests.system.witness.records import FOLDER, NAME, Records, websocket_messages, write_orders
from tests.system.witness.search import FOUND, Secret, found_alone, found_combined

pytestmark = [pytest.mark.gate, pytest.mark.xdist_group("witness")]

ROOT, PROGRAM = Path(__file__).parents[3], Path(__file__).with_name("daemon_program.py")
FIRST = ("founder", "witness", "crashed", "cut", "restored", "steady", "calm")
ALL = (*FIRST, "late")
JOINING, CRASH, UNMASKED, REPEATED, CUT, ROUNDS = 2, 3, 4, 5, 7, 10  # rounds
INPUTS, RECORDS, STEP_S = 4096, 640, 60
JOB = f"""
algorithm = "dpsgd"
[model]
name = "linear"
[data]
source = "own"
target = "value"
[optimizer]
lr = 0.0003
momentum = 0
clip_norm = 0
[training]
rounds = {ROUNDS}
local_steps = 2
batch_size = 16
min_peers = 5
checkpoint_every = 1
[privacy]
secure_aggregation = true
"""
# All that any kind of job serves of a model, besides shares and slices.
STREAMS = ("model", "model 1", "round", "changes", "merge", "slow", "slow answer")


class Stage:
    """The daemons of the run, and the steps that it consists of."""

    def __init__(self, swarm: Swarm, stack: ExitStack) -> None:
        self.swarm, self.folder, self._stack = swarm, swarm.folder, stack
        self.records, self.ids, self._orders = Records(swarm.folder), {}, {}
        self.order(open=0, held=None, cut="", requests=None, witness="witness")
        self.order(unmasked=UNMASKED, repeated=REPEATED)

    def order(self, **orders) -> None:
        self._orders |= orders
        write_orders(self.folder, self._orders)

    def start(self, name: str, *flags: str) -> LocalPeer:
        """With the profile `wan`, a busy machine does not make a member seem dead."""
        data, dice = self.folder / f"{name}.npz", np.random.default_rng(ALL.index(name))
        x, y = dice.standard_normal((RECORDS, INPUTS), "f4"), dice.choice([-1.0, 1.0], RECORDS)
        np.savez(data, x=x, y=y)
        flags = (*flags, "--data", f"npz:{data}", "--approve", "--profile", "wan")
        prefix = ("env", f"{FOLDER}={self.folder}", f"{NAME}={name}", f"PYTHONPATH={ROOT}")
        started = local_peer(name, self.folder / name, flags, prefix=prefix, program=[str(PROGRAM)])
        peer = self.swarm.peers[name] = self._stack.enter_context(started)
        self.ids[name] = peer.peer_id
        return peer

    def wait(self, condition, what: str) -> None:
        try:
            wait_until(condition, STEP_S, what)
        except TimeoutError as error:
            for name, peer in self.swarm.peers.items():
                status = peer.ask("train.status") or {}
                error.add_note(f"{name}: {[status.get(k) for k in ('state', 'round', 'reason')]}")
            raise

    def gather(self, round: int, names=ALL) -> None:
        """Wait until these members have trained the round, and expect to sum with each other."""
        group = sorted(self.ids[name] for name in names)

        def is_ready(name: str) -> bool:
            pid = self.swarm[name].process.pid
            proposed = [entry["members"] for entry in self.records("proposed", pid=pid)]
            return proposed[-1:] == [group] and bool(self.records("trained", pid=pid, round=round))

        self.wait(lambda: all(map(is_ready, names)), f"{len(names)} members are in round {round}")

    def hold_in_sum(self, name: str, round: int) -> None:
        """Open the round, and wait until the witness has all slices but this member's."""
        self.order(open=round, held=[name, round])

        def has_slices() -> bool:
            masked = self.records("masked", name="witness", round=round)
            stream = f"slice {masked[-1]['key'].hex()}" if masked else ""
            return sum(blob.stream == stream for blob in blobs_of(self.records)) == len(ALL) - 2

        self.wait(has_slices, f"the sum of round {round} waits for {name}")

    def crash_in_sum(self, name: str, round: int) -> None:
        """The others complete the round without this member."""
        self.hold_in_sum(name, round)
        self.request(f"in the sum of round {round}", round)
        self.swarm.kill([self.swarm[name]])
        self.order(held=None)
        self.gather(round + 1, [other for other in ALL if other != name])

    def request(self, moment: str, round: int) -> None:
        """The witness asks each member for every stream, also for what is meant for the others."""
        others = [name for name in self.swarm.peers if name != "witness"]
        keys = [self.records("update", name=name)[-1]["key"].hex() for name in others]
        wanted = [(stream, version) for stream in STREAMS for version in (-1, round)]
        wanted += [(f"{kind} {key}", round) for kind in ("share", "slice") for key in keys]
        run, answers = self.swarm["witness"].call("job.show")["run"], len(others) * len(wanted)
        self.order(requests=[moment, run, [self.ids[name] for name in others], wanted])
        self.wait(lambda: len(self.records("answer", moment=moment)) == answers, moment)


def play(stage: Stage) -> None:
    swarm, folder = stage.swarm, stage.folder
    (folder / "job.toml").write_text(JOB)
    join = ("--join", stage.start("founder", "--job", str(folder / "job.toml")).ticket)
    swarm.start_all(partial(stage.start, name, *join) for name in FIRST[1:])
    stage.gather(1, FIRST)
    stage.request("before the first sum", 1)
    stage.order(open=1)

    stage.gather(JOINING, FIRST)
    back_up(swarm["restored"].data_dir, folder / "backup.tar")
    stage.start("late", *join)
    stage.gather(JOINING)
    stage.request("after local steps", JOINING)
    stage.order(open=JOINING)

    stage.gather(CRASH)
    stage.crash_in_sum("crashed", CRASH)
    stage.start("crashed")

    stage.gather(UNMASKED)
    stage.order(open=UNMASKED)

    stage.gather(REPEATED)
    stage.crash_in_sum("restored", REPEATED)
    shutil.rmtree(folder / "restored")
    restore(folder / "backup.tar", folder / "restored")
    stage.start("restored").approve()
    stage.gather(REPEATED + 1)
    stage.request("after a restore", REPEATED + 1)
    stage.order(open=REPEATED + 1)

    stage.gather(CUT)
    stage.hold_in_sum("cut", CUT)
    stage.order(cut="cut")
    stage.wait(lambda: not links(swarm["cut"]), "the cut")
    stage.order(held=None)
    stage.gather(CUT + 1, [name for name in ALL if name != "cut"])
    stage.order(open=CUT + 1)
    stage.gather(CUT + 2, [name for name in ALL if name != "cut"])
    stage.order(cut="")
    stage.gather(CUT + 2)

    stage.order(open=ROUNDS)
    peers = swarm.peers.values()
    stage.wait(lambda: all(is_finished(peer.call("train.status")) for peer in peers), "the end")
    stage.request("after the end", ROUNDS)
    for peer in peers:
        peer.call("model.export", path=str(folder / f"{peer.name}.safetensors"))
    assert_sound(peers)


# What the witness knows.


@dataclass(frozen=True)
class Blob:
    peer: str
    stream: str
    data: bytes


def messages_of(records: Records) -> dict[int, list[bytes]]:
    """All that the witness has received, by connection."""
    parts = {}
    for entry in records("received"):
        parts.setdefault(entry["connection"], []).append(entry["data"])
    return {number: list(websocket_messages(b"".join(one))) for number, one in parts.items()}


def blobs_of(records: Records) -> list[Blob]:
    """The blobs in these bytes, also those that the daemon no longer waited for. Each fits into one
    chunk."""
    blobs, messages = [], messages_of(records)
    peers = {entry["connection"]: entry["peer"] for entry in records("connection")}
    streams = {(one["connection"], one["request"]): one["stream"] for one in records("wanted")}
    for connection, received in messages.items():
        unpacker = msgpack.Unpacker()
        unpacker.feed(b"".join(one for one in received if one.startswith(b"\x95\xa5chunk")))
        for _, request, _, _, data in unpacker:
            blobs.append(Blob(peers[connection], streams[connection, request], data))
    return blobs


def opened(masked: dict, blobs: list[Blob], me: str) -> np.ndarray:
    """The words of a sum for which the witness has masked, NaN where it lacks a slice."""
    members, key = masked["members"], masked["key"].hex()

    def words(kind: str) -> dict[str, np.ndarray]:
        given = [blob for blob in blobs if blob.stream == f"{kind} {key}"]
        return {blob.peer: np.frombuffer(blob.data[:-CHECK_BYTES], "<i4") for blob in given}

    own = np.frombuffer(masked["share"][:-CHECK_BYTES], "<i4")
    shares, slices = words("share"), words("slice")
    if len(shares) == len(members) - 1:
        slices[me] = np.sum([own, *shares.values()], axis=0, dtype="<i4")
    lacking = np.full(len(own), np.nan)
    return np.concatenate([slices.get(member, lacking) for member in members])[: INPUTS + 1]


def floats(data: bytes) -> np.ndarray:
    return np.frombuffer(data, "<f4")


def secret_of(update: dict) -> Secret:
    return Secret(floats(update["joint"]), floats(update["model"]))


class Seen:
    """The finished run. `alone` and `combined` are the correlations for the others' `updates`."""

    def __init__(self, stage: Stage) -> None:
        records = self.records = stage.records
        self.folder, blobs = stage.folder, blobs_of(records)
        self.updates = [one for one in records("update") if one["name"] != "witness"]
        secrets = [secret_of(update) for update in self.updates]

        # As it came out of TLS, and once more without the masks of websockets.
        received = sorted(records("received"), key=lambda entry: entry["connection"])
        parts = [entry["data"] for entry in received]
        parts += [message for one in messages_of(records).values() for message in one]
        self.alone = found_alone(b"".join(parts), secrets)

        me, masked = stage.ids["witness"], records("masked", name="witness")
        self.sums = [(one, opened(one, blobs, me)) for one in masked]
        own = [secret_of(update) for update in records("update", name="witness")]
        models = {blob.data for blob in blobs if blob.stream == "model"}
        models |= {one["joint"] for one in records("summed", name="witness")}
        known = [*(words for _, words in self.sums), *map(floats, sorted(models))]
        known += [vector for secret in own for vector in (secret.joint, secret.update)]
        self.combined = found_combined(known, secrets)

    def found(self, correlations: np.ndarray) -> set[tuple[int, str]]:
        """The rounds and members of the updates that a search has found."""
        updates = (self.updates[at] for at in np.flatnonzero(correlations >= FOUND))
        return {(update["round"], update["name"]) for update in updates}


@pytest.fixture(scope="module")
def seen(tmp_path_factory):
    # The swarm ends first, with SIGKILL.
    with ExitStack() as stack, open_swarm(tmp_path_factory.mktemp("w")) as swarm:
        stage = Stage(swarm, stack)
        play(stage)
    return Seen(stage)


def test_no_update_or_own_model_is_in_the_received_bytes(seen):
    assert {found for found in seen.found(seen.alone) if found[0] != UNMASKED} == set()


def test_without_masks_the_search_finds_every_update(seen):
    assert seen.found(seen.alone) >= {(UNMASKED, name) for name in ALL if name != "witness"}


def test_no_difference_of_sums_and_models_is_an_update(seen):
    assert seen.found(seen.combined) - {(REPEATED, "restored")} == set()


def test_if_a_failed_sum_is_repeated_the_search_finds_the_missing_update(seen):
    assert (REPEATED, "restored") in seen.found(seen.combined)


def test_the_recorded_bytes_open_every_sum_and_most_of_each_failed_one(seen):
    """Otherwise the searches would have found nothing because they had nothing."""
    updates = {update["key"]: secret_of(update).update for update in seen.records("update")}
    for masked, words in seen.sums:
        true, known = sum(updates[key] for key in masked["keys"]), np.isfinite(words)
        assert np.corrcoef(words[known], true[known])[0, 1] > 0.9999
    failed = [(one["round"], np.isnan(words).mean()) for one, words in seen.sums]
    eighth = pytest.approx(1 / 8, abs=0.01)
    assert [one for one in failed if one[1]] == [(CRASH, eighth), (REPEATED, eighth), (CUT, eighth)]


def test_a_request_gets_a_joint_model_or_nothing(seen):
    joint = {one["joint"] for one in seen.records("summed") + seen.records("update", round=1)}
    answers = seen.records("answer")
    for answer in answers:
        if answer["stream"] == "model":
            assert answer.get("data") in joint, answer.get("refusal")
        else:
            assert "data" not in answer, answer["stream"]
    assert len({answer["moment"] for answer in answers}) == 6


def test_no_key_and_no_update_is_masked_twice(seen):
    keys = [masked["key"] for masked in seen.records("masked")]
    assert len(keys) == len(set(keys))
    updates = [one for one in seen.records("update") if one["round"] != REPEATED]
    likeness = np.corrcoef([secret_of(update).update for update in updates])
    assert np.triu(likeness, 1).max() < FOUND


def test_all_end_with_the_same_bits_after_a_sum_of_all(seen):
    last = seen.records("summed", round=ROUNDS)
    assert sorted(one["name"] for one in last) == sorted(ALL)
    ((joint, members),) = {(one["joint"], one["members"]) for one in last}
    assert members == len(ALL)
    for name in ALL:
        tensors = load_file(seen.folder / f"{name}.safetensors")
        exported = (tensors[key] for key in ("1.weight", "1.bias"))
        assert b"".join(tensor.tobytes() for tensor in exported) == joint
