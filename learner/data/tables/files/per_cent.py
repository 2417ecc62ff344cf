"""Finds a column that has per cent beside fractions, such as "55 %" and 0.55.

"55 %" is read as 55. From the preparation CHECKED on, so is a cell that a workbook shows like that
(`per_cent_formats`). A fraction without that format may also be a small per cent, so its owner is
asked.
"""

from __future__ import annotations

import numpy

from gossipd.inputs.columns import number
from gossipd.messages import NO_MESSAGE, Message
from learner.data.tables.files.cells import Cells, number_text

ONE_SCALE = "type every number of this column with its % sign, or none of them"


def two_scales(cells: Cells) -> Message:
    """Return a question if the column has numbers with %, and others that seem to be fractions.
    Else return NO_MESSAGE. The texts must be in standard form.
    """
    texts_with_sign = [text for text in cells.texts if text.endswith("%")]
    if not texts_with_sign:
        return NO_MESSAGE
    sizes = abs(cells.converted(number))
    has_sign = cells.rows_with(texts_with_sign)
    # 0 is the same on both scales. The comparison also leaves out the cells that are no numbers.
    per_cents = sizes[(sizes > 0) & has_sign]
    others = sizes[(sizes > 0) & ~has_sign]
    if not len(per_cents) or not len(others):
        return NO_MESSAGE
    # They are fractions if a factor of 100 brings them closer to the per cents than they are.
    per_cent = float(numpy.quantile(per_cents, 0.5, method="lower"))
    other = float(numpy.quantile(others, 0.5, method="lower"))
    if other >= 1 or 10 * other >= per_cent:
        return NO_MESSAGE
    finding = (
        f"has numbers such as {number_text(other)} beside {number_text(per_cent)} %, which would"
        f" be read as {number_text(other)} %"
    )
    return Message(finding, ONE_SCALE)
