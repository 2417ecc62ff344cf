"""Implements secure aggregation: the members agree on a sum group, and add up masked updates.

Start reading at `exchange`, which runs a round's sum. The machine in `agreement` finds the group,
`transfers` moves the data, and `planner` lengthens the turns on slow lines. In this folder, a group
is always a sum group, and all its members have the same joint model.

Members send each other two kinds of note. A member's *terms* (`GroupTerms`) are its conditions for
a group. They list the members that it *hears* (whose notes keep arriving), those that its owner has
*approved* as partners in a sum, and those that should *sit out* because they have made sums fail.
Its *standing* (`SumState`) says how far it has got in the round.

A sum is *open* from the moment when this peer masks, until it is complete or given up. Only an
update that comes from training steps counts; an idle member adds zeros, which hide nothing.
"""
