"""All updates of a sum have the same number of rounds, also beside an older release."""

import math

import msgspec
import pytest

from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.events import Cause, GiveUp, MaskForGroup, Send
from daemon.job.state.messages import NOTES
from daemon.job.state.sum_notes import ANY_SPAN, Joint, SumState
from learner.job.plans import may_have_plan, may_plan_turns
from learner.job.reading import job_from_table
from learner.schema import SchemaError
from overlay.wire.codec import WireError
from tests.daemon.job.exchange.sums.test_agreement import machine_of_a, ready, tell
from tests.daemon.job.exchange.sums.world import FIRST

pytestmark = pytest.mark.quick
SECURE = {"model": {"name": "script"}, "privacy": {"secure_aggregation": True}}


def offer(machine, span, max_span=100):
    own = msgspec.structs.replace(ready("a"), max_span=max_span)
    return machine.handle(events.Offered(FIRST, own, span=span), 0.0)


def machine_among(**spans):
    """The other members still train, each with its span."""
    machine = machine_of_a()
    for name, span in spans.items():
        tell(machine, name, ready=None, span=span)
    return machine


def test_a_member_without_a_plan_of_its_own_takes_the_shortest_turn():
    assert machine_among(b=ANY_SPAN, c=ANY_SPAN).span == 1
    assert machine_among(b=ANY_SPAN, c=4).span == 4
    assert machine_among(b=3, c=4).span == 3


def test_the_span_of_an_earlier_turn_does_not_count():
    machine = machine_among(b=1, c=1)
    machine.handle(events.Summed(Joint(1, 0, "second"), next_span=4), 0.0)
    assert machine.span == 4


@pytest.mark.parametrize(("span_of_c", "masks"), [(4, True), (5, False)])
def test_a_peer_masks_only_for_updates_of_its_own_span(span_of_c, masks):
    machine = machine_among(b=4, c=4)
    (told,) = offer(machine, 4)
    effects = tell(machine, "b", ids_digest=told.note.ids_digest, span=4)
    effects += tell(machine, "c", ids_digest=told.note.ids_digest, span=span_of_c)
    assert [effect.span for effect in effects if isinstance(effect, MaskForGroup)] == [4] * masks
    assert not any(isinstance(effect, GiveUp) for effect in effects)


@pytest.mark.parametrize(("span_of_c", "max_span", "member"), [(2, 100, "c"), (4, 2, "a")])
def test_a_turn_that_is_too_long_is_given_up_before_its_key_is_sent(span_of_c, max_span, member):
    machine = machine_among(b=4, c=span_of_c)
    given_up, *notes = offer(machine, 4, max_span)
    assert given_up == GiveUp(Cause.SHORTER_TURN, (member,), was_masked=False)
    assert all(isinstance(note, Send) for note in notes)
    assert [(send.note.ready, send.note.span) for send in notes] == [(None, 2)]
    assert machine.span == 2


@pytest.mark.parametrize(
    "fields", [{"max_span": 0}, {"steps_s": -1.0}, {"sum_s": math.nan}, {"sum_s": math.inf}]
)
def test_impossible_times_are_refused(fields):
    note = SumState("r", FIRST, ready=msgspec.structs.replace(ready("c"), **fields))
    with pytest.raises(WireError):
        NOTES.decode(NOTES.encode(note))


def test_a_secure_script_may_plan_its_turns_but_not_compress():
    job = job_from_table(SECURE, source="test")
    assert may_plan_turns(job)
    assert not may_have_plan(job)


@pytest.mark.parametrize(
    ("table", "problem"),
    [
        ({"plan": {"rounds": 2}}, "secure aggregation.*write plan.auto = true"),
        ({"plan": {"auto": True}, "training": {"round_s": 5}}, "secure aggregation"),
        ({"plan": {"auto": True}, "model": {"name": "mlp"}}, "secure aggregation"),
    ],
)
def test_other_secure_jobs_have_no_plan(table, problem):
    with pytest.raises(SchemaError, match=problem):
        job_from_table(SECURE | {"algorithm": "dpsgd"} | table, source="test")
