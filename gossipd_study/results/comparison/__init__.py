"""What joining has brought to this owner: the program behind `gossipctl compare`.

It compares the joint model of the `last` round and of the `best` one with three others: `alone` is
trained on this peer's data only, `at home` is the joint model fine-tuned on them, and `constant` is
the constant answer. Start reading at `models`.

Rules kept here:
- no model is reported on records that chose it. `alone` and `at home` are tuned on training records
  (`tuning`), and `best` is reported on the held-out records that did not choose it;
- the verdict is about one model that is fixed before looking: the last joint one;
- figures come with their 95 % interval, and models are compared on the same records (`figures`).
"""

from gossipd_study.results.comparison.models import compared

__all__ = ["compared"]
