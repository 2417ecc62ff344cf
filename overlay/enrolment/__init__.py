"""*Enrolment*: issues certificates to new members that have a ticket, and renews them.

Start at `protocol`. A *ticket's holder* is the peer that wants to join with it. Before it joins, it
can ask for a *preview* of the network's job.
"""
