"""Each peer's table of the network's members, and how signed changes of it (news) spread.

Start at `table`, and then read `view`. Nothing here does I/O, and the time is an argument.

Terms, beside those in `overlay/__init__.py`:
- a *former* member has been dead or gone for over a day, so that the table has dropped it;
- a *page* is as much news, or as much of a table, as fits into one message;
- a table is divided into *buckets* by the members' ids, so that two peers can compare their tables
  and send only the buckets that differ;
- a relay's *clients* are the members that others reach through it;
- a *participant* is a live member that is not relay-only.
"""
