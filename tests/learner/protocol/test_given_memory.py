"""A copy that is given to the other process."""

from learner.protocol.loans import Loans
from learner.protocol.shared_memory import SHARED_BYTES, close_all, copy_to_give, segment_of


def test_the_receiver_gets_the_copy_itself_and_the_sender_keeps_nothing():
    sender = Loans()
    copy = copy_to_give(memoryview(b"x" * SHARED_BYTES))
    segment = segment_of(copy)
    notes, _, descriptors = sender.send([copy])
    (received,) = Loans().receive(notes, memoryview(b""), descriptors)
    close_all(descriptors)
    copy[0] = ord("y")
    del copy
    assert segment.descriptor is None
    assert received == b"y" + b"x" * (SHARED_BYTES - 1)
