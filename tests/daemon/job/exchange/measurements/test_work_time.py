"""The measured times of encoding and mixing."""

from daemon.job.exchange.measurements.work_time import WorkTime


def test_one_hiccup_does_not_count():
    work = WorkTime()
    for seconds in (0.2, 0.3, 9.0):
        work.add(seconds)
    assert work.seconds == 0.3


def test_a_slow_kind_of_message_is_tried_again_ever_more_rarely():
    work = WorkTime()
    tries = []
    for exchange in range(400):
        if work.seconds:
            work.on_unused()
        else:
            tries.append(exchange)
            work.add(1.5)
    assert tries == [0, 21, 62, 143, 304]
