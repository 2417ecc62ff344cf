from learner.job import reasons
from learner.job.reasons import joined, reason, text_of

COLUMNS = {"age", "weight"}


def test_a_reason_has_a_fixed_text():
    sent = joined([reason(reasons.UNIT, "weight"), reason(reasons.NO_COLUMN, "age")])
    unit, absent = text_of(sent, COLUMNS).split(", ")
    assert unit == "its column weight has another unit or a code for missing values"
    assert absent == "its table has no column age"
    assert text_of(reasons.APPROVAL, COLUMNS) == "it waits for its owner's approval"


def test_no_text_of_another_machine_is_shown():
    assert "evil" not in text_of("unit:evil|evil:x|evil", COLUMNS)
    shown = text_of("unit:{0.__class__}", COLUMNS)
    assert shown == "its column (one of the job's) has another unit or a code for missing values"
