"""Each peer's table of the network's members, and how signed changes of it (news) spread.

Start at `table`, and then read `view`. Nothing here does I/O, and the time is an argument.

Terms:
- a *source* is the neighbour that has sent a piece of news, or '' if it comes from this peer;
- a *goodbye* is a member's signed message that it leaves;
- a *page of news*, or of a table, is as much of it as fits into one message;
- a table is divided into *buckets* by the members' ids, so that two peers can compare their tables
  and send only the buckets that differ;
- a relay's *clients* are the members that others reach through it;
- a *participant* is a live member that is not relay-only.
"""
