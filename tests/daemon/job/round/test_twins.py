from daemon.job.round.twins import Twins

MINE, EQUAL, OTHER = bytearray(5000), memoryview(bytes(5000)), bytes(4999) + b"x"


def test_equal_messages_in_successive_rounds_are_told_once():
    twins = Twins()
    both = [(MINE, ("a", OTHER)), (MINE, ("b", EQUAL))]
    found = [twins.compare(both) for _ in range(4)]
    assert found == [None, "b", None, None]


def test_a_single_equal_round_can_be_a_learning_rate_of_0():
    twins = Twins()
    rounds = [EQUAL, OTHER, EQUAL, bytes(3)]
    assert [twins.compare([(MINE, ("b", theirs))]) for theirs in rounds] == [None] * 4
