"""What a learner does for a large model. Here, every model counts as large."""

import io
import math
import re
import sys
import threading
from array import array
from dataclasses import replace

import pytest
from torch import nn

import gossipd
from gossipd.script.protocol import Refused
from gossipd.script.runs.connecting import _attachment_from
from gossipd.script.transport.handshake import Hello
from gossipd.system import scratch
from learner.errors import LearnerError
from learner.job.plans import Turn
from learner.job.reading import job_from_table
from learner.job.streaming import Fragment
from learner.metadata.final_weights import RECEIVED, write_received
from learner.protocol import shared_memory
from learner.protocol.messages import Failed, RunLocal, Snapshot
from learner.protocol.slices import FoundHistory, GiveJointState, TakeJointState
from learner.script import needs
from learner.script.finished_runs import load_finished_run
from learner.script.needs import AVERAGED, CORRECTED, UNTRAINED, Room, describe_needs, why_no_room
from learner.script.shared_model import layout_of
from learner.session.pauses import Pauses
from tests.gossipd.test_background_files import train
from tests.gossipd.test_streamed_turns import JOB, ask, exchange, final_model

BILLION = 10**9
AMPLE = Room(free_memory=10**12, machine_memory=1e12, allowed_memory=1e12, free_disk=1e12)
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems' segments are files")


def use_files(monkeypatch):
    """Returns a list that gets the size of each passing copy on the disk."""
    sizes = []
    new_file = scratch._new_file

    def note(folder, size_bytes):
        sizes.append(size_bytes)
        return new_file(folder, size_bytes)

    monkeypatch.setattr(scratch, "_new_file", note)
    monkeypatch.setattr(scratch, "MIN_FILE_BYTES", 1)
    monkeypatch.setattr(scratch, "SPARE_BYTES", 0)
    monkeypatch.setattr(shared_memory, "SHARED_BYTES", 1)
    return sizes


@on_linux
def test_copies_in_files_give_the_same_model(folder, training, monkeypatch):
    fragments = (4, 4, 1, 1, 8, 4)
    _, expected = final_model(folder, training, train, fragments=fragments)
    sizes = use_files(monkeypatch)
    _, joint = final_model(folder, training, train, fragments=fragments)
    assert joint.equal(expected)
    # The first joint weights; these and the momentum for the whole turns; the last momentum; and
    # the snapshot.
    assert [round(size / len(joint)) for size in sizes] == [4, 4, 2, 2, 4]


@on_linux
def test_a_joint_state_is_given_and_taken_through_files(learner, training, monkeypatch):
    sizes = use_files(monkeypatch)
    script = training(train)
    weights = learner.configure(rounds=5, **JOB).values // 2
    ask(learner, RunLocal(1, turn=Turn()))
    ask(learner, FoundHistory())
    exchange(learner, 1, Fragment())
    digest = learner.ask_bytes(RunLocal(2, turn=Turn()))[0].reference_digest
    sizes.clear()
    state = ask(learner, GiveJointState(digest, b""))
    assert sizes == [len(state)]
    assert len(state) > 7 * weights
    command = TakeJointState(digest, keeps_turn=True, own_share=0.0)
    assert isinstance(learner.ask_bytes(command, bytes(len(state)))[0], Failed)
    ask(learner, command, state)
    assert ask(learner, GiveJointState(digest, b"")) == state
    learner.finish()
    script.ended()


@on_linux
def test_a_fetched_model_returns_to_the_learner_through_a_file(
    learner, training, monkeypatch, tmp_path
):
    sizes = use_files(monkeypatch)
    script = training(train)
    learner.configure(rounds=5, **JOB)
    first_digest = learner.ask_bytes(RunLocal(1, turn=Turn()))[0].reference_digest
    given = ask(learner, Snapshot())
    exchange(learner, 1, Fragment())
    ask(learner, RunLocal(2, turn=Turn()))
    sizes.clear()
    model = shared_memory.ready_to_give(given, scratch.Scratch(tmp_path))
    assert shared_memory.ready_to_give(model, scratch.Scratch(tmp_path)) == given
    assert sizes == [len(given)]
    assert learner.ask_bytes(FoundHistory(), model)[0].digest == first_digest
    learner.finish()
    script.ended()


@pytest.mark.parametrize(
    ("room", "costs", "words"),
    [
        (
            {"machine_memory": 13.9e9},
            CORRECTED,
            "at least 14.0 GB of memory .* has 13.9 GB. Freeze",
        ),
        ({"allowed_memory": 8e9}, CORRECTED, "at least 10.0 GB .* allows 8.0 GB. Raise that limit"),
        ({"machine_memory": 2e9}, AVERAGED, "at least 4.0 GB of memory"),
        ({"free_disk": 3e9}, AVERAGED, "at least 4.0 GB of disk .* has 3.0 GB free. Free some"),
        ({"machine_memory": 14e9, "allowed_memory": 10e9, "free_disk": 4e9}, CORRECTED, "^$"),
        ({"free_memory": 0}, CORRECTED, "^$"),  # other programs may end
        ({"machine_memory": math.inf, "allowed_memory": math.inf}, CORRECTED, "^$"),
    ],
)
def test_only_what_cannot_fit_is_refused(room, costs, words):
    lack = why_no_room(BILLION, costs, replace(AMPLE, **room))
    assert re.search(words, str(lack.message) if lack else "")
    code = "no-script:disk" if "free_disk" in room else "no-script:memory"
    assert lack is None or lack.reason_code == code


def test_a_model_is_scored_although_the_disk_is_full():
    assert not why_no_room(BILLION, UNTRAINED, replace(AMPLE, free_disk=0))


def test_the_needs_come_with_a_warning_if_less_is_free():
    text = describe_needs(BILLION, CORRECTED, AMPLE, may_stream=True)
    assert re.fullmatch(r"this run needs about \S+ GB of memory .* without streaming.* disk", text)
    assert "about 1.2 GB" in describe_needs(30_000_000, CORRECTED, AMPLE, may_stream=True)
    tight = replace(AMPLE, free_memory=15 * BILLION, free_disk=20e9)
    text = describe_needs(BILLION, CORRECTED, tight, may_stream=False)
    assert "streaming" not in text
    assert "only 15.0 GB of memory are free" in text
    assert "only 20.0 GB of disk are free" in text
    only_streamed = replace(AMPLE, free_memory=needs.PROCESS_BYTES + CORRECTED.streamed * BILLION)
    assert "then streams" in describe_needs(BILLION, CORRECTED, only_streamed, may_stream=True)


@pytest.mark.parametrize(("free_gb", "partners"), [(0, 0), (45, 0), (46, 1), (64, 3), (256, 32)])
def test_each_partners_whole_model_needs_memory(free_gb, partners):
    room = replace(AMPLE, free_memory=free_gb * BILLION)
    assert needs.max_partners(BILLION, CORRECTED, room) == partners


def test_a_refused_script_keeps_its_model_and_may_come_again(learner, training, monkeypatch, capfd):
    rooms = [AMPLE, replace(AMPLE, free_disk=10)]
    monkeypatch.setattr(needs, "MIN_WEIGHTS", 0)
    monkeypatch.setattr(Room, "at", lambda folder: rooms.pop())
    model = nn.Linear(30, 1, bias=False)
    first_weights = model.weight.detach().clone()[0]

    was_reported = threading.Event()

    def on_waiting(pauses, reason, refusal):
        if refusal == "no-script:disk":
            was_reported.set()

    monkeypatch.setattr(Pauses, "wait_for_script", on_waiting)

    def attach_twice():
        with pytest.raises(Refused, match="model's 30 weights need at least 120 B of disk"):
            gossipd.attach(model)
        assert was_reported.wait(30)
        gossipd.attach(model)

    script = training(attach_twice)
    learner.configure()
    assert learner.ask(Snapshot())[1].equal(first_weights)
    learner.finish()
    script.ended()
    assert capfd.readouterr().err.count("this run needs about") == 1


def test_a_script_without_room_ends_with_one_line():
    reply = {"kind": "refuse", "reason": "no room", "lacks_room": True}
    with pytest.raises(SystemExit) as ending:
        _attachment_from(reply, io.BytesIO(), None, processes=1)
    assert isinstance(ending.value, Refused)
    assert ending.value.code == "gossipd: no room"


def test_the_room_is_measured_before_the_runs_folder_exists(tmp_path):
    room = Room.at(tmp_path / "checkpoints" / "1-abc")
    assert 0 < room.free_memory <= room.allowed_memory <= room.machine_memory
    assert 0 < room.free_disk < math.inf


@pytest.mark.parametrize("last", [3.0, math.nan])
def test_a_neighbours_model_of_a_missed_run_is_read_from_its_file(tmp_path, last):
    hello = Hello(parameters=[("weight", [3])], run=f"{RECEIVED}1")
    job = job_from_table({"model": {"name": "script"}}, source="test")
    values = memoryview(array("f", [1.0, 2.0, last])).cast("B")
    write_received(tmp_path / hello.run, layout_of(hello, buffers=True).digest, values)
    if math.isnan(last):
        with pytest.raises(LearnerError, match="not finite"):
            load_finished_run(job, tmp_path, hello)
        assert not list(tmp_path.iterdir())
    else:
        model, _ = load_finished_run(job, tmp_path, hello)
        model.close()
        assert model.memory.x.tolist() == [[1.0, 2.0, 3.0]]
