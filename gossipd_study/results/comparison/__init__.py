"""What joining has brought to this owner: the program behind `gossipctl compare`.

The joint model stands beside one that is trained on this peer's data alone, one that is trained
from the joint model (`at home`), and the constant answer.

Rules kept here:
- no model is reported on records that chose it. `alone` and `at home` are tuned on training records
  (`tuning`), and `best` is reported on the held-out records that did not choose it;
- the verdict is about one model that is fixed before looking: the last joint one;
- figures come with their 95 % interval, and models are compared on the same records (`figures`).
"""

from gossipd_study.results.comparison.models import compared

__all__ = ["compared"]
