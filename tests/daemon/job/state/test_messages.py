import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from daemon.job.state.messages import (
    MIX,
    NOTES,
    NOTHING,
    SLOW,
    STATES,
    Announce,
    Have,
    JobOffer,
    JobRequest,
    JobState,
    Passed,
    Proof,
    Receipt,
    TrainState,
)
from daemon.job.state.sum_notes import MAX_HEARD, GroupTerms, Joint, Ready, SumState
from learner.job.reading import MAX_JOB_BYTES
from overlay.identity.certificates import MAX_CERTIFICATE_BYTES
from overlay.identity.ids import MAX_CHAIN, SIGNATURE_BYTES
from overlay.wire.codec import WireError

NUMBERS = st.integers(0, 2**53 - 1)
TEXTS = st.text(max_size=64)
PROOFS = st.builds(
    Proof,
    NUMBERS,
    st.lists(st.binary(max_size=MAX_CERTIFICATE_BYTES), max_size=MAX_CHAIN).map(tuple),
    st.sampled_from([b"", bytes(SIGNATURE_BYTES)]),
)
JOINTS = st.builds(Joint, NUMBERS, NUMBERS, TEXTS)
READIES = st.builds(
    Ready,
    st.binary(min_size=32, max_size=32),
    st.floats(0, 2**53),
    st.lists(st.integers(-1074, 1024), max_size=4).map(tuple),
    st.booleans(),
)
IDS = st.shared(st.lists(TEXTS, max_size=MAX_HEARD).map(tuple))
EVERY_NOTE = st.one_of(
    st.builds(GroupTerms, TEXTS, NUMBERS, IDS, IDS, IDS, NUMBERS, NUMBERS),
    st.builds(SumState, TEXTS, JOINTS, st.booleans(), st.none() | READIES, TEXTS, TEXTS),
    st.builds(JobState, NUMBERS, TEXTS),
    st.just(JobRequest()),
    st.builds(JobOffer, NUMBERS, st.text(max_size=2000), PROOFS),
    st.builds(TrainState, TEXTS, st.sampled_from(STATES), NUMBERS, TEXTS, TEXTS, NUMBERS),
    st.builds(
        Announce, TEXTS, NUMBERS, st.sampled_from([MIX, SLOW, NOTHING]), st.integers(0, 2**32 - 1)
    ),
    st.builds(Receipt, TEXTS, NUMBERS),
    st.builds(Passed, TEXTS, NUMBERS, st.booleans()),
    st.builds(Have, TEXTS, NUMBERS, st.booleans()),
)


@given(EVERY_NOTE)
def test_every_note_survives_encoding(note):
    assert NOTES.decode(NOTES.encode(note)) == note


@given(st.binary(max_size=200))
def test_invalid_bytes_raise_wire_error(data):
    try:
        NOTES.decode(data)
    except WireError:
        return


@given(
    st.sampled_from(["job", "job?", "job!", "train", "round", "passed", "have", "terms"]),
    st.lists(
        st.one_of(st.integers(-5, 2**60), st.text(max_size=10), st.none(), st.lists(st.text())),
        max_size=7,
    ),
)
def test_wrong_fields_raise_wire_error(tag, fields):
    try:
        note = NOTES.decode(msgpack.packb([tag, *fields]))
    except WireError:
        return
    assert NOTES.decode(NOTES.encode(note)) == note


@pytest.mark.parametrize(
    "make",
    [
        lambda: JobState(-1, ""),
        lambda: JobState(2**53, ""),
        lambda: JobState(1, "d" * 65),
        lambda: TrainState("r", "dreaming", 0, "", "", 0),
        lambda: TrainState("r", "idle", -1, "", "", 0),
        lambda: TrainState("r", "idle", 0, "", "", -1),
        lambda: TrainState("r", "idle", 0, "", "x" * 129, 0),
        lambda: Announce("r", 1, "perhaps", 1),
        lambda: Announce("r", 1, MIX, -1),
        lambda: Passed("r", -1, True),
        lambda: Have("r" * 129, 1),
        lambda: Joint(-1),
        lambda: Joint(0, 0, "d" * 129),
        lambda: Ready(bytes(31), 1.0, ()),
        lambda: Ready(bytes(32), float("nan"), ()),
        lambda: Ready(bytes(32), -1.0, ()),
        lambda: Ready(bytes(32), 1.0, (2**20,)),
        lambda: Ready(bytes(32), 1.0, (0,) * 17),
        lambda: GroupTerms("r", 0, ("a",) * (MAX_HEARD + 1), (), (), 3),
        lambda: GroupTerms("r", 0, ("a" * 129,), (), (), 3),
        lambda: GroupTerms("r", 0, ("a",), ("b",), (), 3),
        lambda: GroupTerms("r", 0, (), (), (), -1),
        lambda: SumState("r", Joint(), has_masked=True),
        lambda: Proof(-1),
        lambda: Proof(0, (b"",) * (MAX_CHAIN + 1)),
        lambda: Proof(0, (), b"short"),
    ],
)
def test_values_out_of_range_are_refused(make):
    with pytest.raises(ValueError):
        make()


def test_the_largest_job_and_the_largest_degree_fit():
    proof = Proof(2**53 - 1, (bytes(MAX_CERTIFICATE_BYTES),) * MAX_CHAIN, bytes(SIGNATURE_BYTES))
    offer = JobOffer(1, "x" * MAX_JOB_BYTES, proof)
    assert NOTES.decode(NOTES.encode(offer)) == offer
    ids = tuple(f"{number:052}" for number in range(MAX_HEARD))
    terms = GroupTerms("r" * 128, 2**53 - 1, ids, ids, ids, 16, 16)
    assert NOTES.decode(NOTES.encode(terms)) == terms
    note = Announce("r" * 128, 2**53 - 1, MIX, 100_000)
    assert NOTES.decode(NOTES.encode(note)) == note


@pytest.mark.parametrize(
    "other",
    [
        {"layout": "other"},
        {"facts": "other", "meaning": ""},
        {"meaning": "unit=mmol"},
        {"preparation": 1},
        {"frozen": "float32:other:other"},
    ],
)
def test_one_difference_is_enough_for_two_models_not_to_fit(other):
    same = {"run": "1-x", "state": "training", "round": 1, "layout": "l", "layout_text": ""}
    same |= {"samples": 1, "facts": "f", "meaning": "unit=mg", "frozen": "float32:a:b"}
    same |= {"preparation": 3, "depends_on_preparation": True}
    mine = TrainState(**same)
    assert mine.fits(TrainState(**same | {"round": 2, "samples": 9}))
    assert not mine.fits(TrainState(**same | other))
