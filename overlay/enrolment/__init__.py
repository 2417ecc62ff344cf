"""*Enrolment*: issues certificates to new members that have a ticket, and renews them.

Start at `protocol`. The *holder* is the peer that has a ticket and wants to join. Before it joins,
it can ask for a *preview* of the network's job.
"""
