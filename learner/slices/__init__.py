"""The sliced exchange, by which owners keep one joint model with compressed messages. Without I/O.

Start reading at `history`, and then at `machine`. Daemons (`daemon.job.exchange.sliced.driver`) and
the laboratory (`learner.lab.histories`) drive the same machine. `learner.exchange.sliced.member`
has the arithmetic.

Theory of operation. The model is cut into *slices*, and each slice has one *reducer*. After a turn,
each member sends each reducer its compressed *change* of that slice. The reducer alone decides who
has contributed. It averages, compresses the mean, and publishes one *result*, which never changes.
All members apply the same results, so a lost change cannot make their models differ.

The results of one exchange are an *entry*, and the entries form a *history*. Its *head* has a
chained digest, and the plan for the next exchange, which follows from the last entry alone. A
member that has missed entries *replays* them. Two histories that do not continue each other are
*forks*, as after a network split. The members of the worse one download the other's *joint state*.
"""
