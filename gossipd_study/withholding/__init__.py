"""Tell a founder before the invitations what the statistics of a study will withhold.

Start reading at `estimate`. A *stand-in* is a table that is drawn from the founder's rows, in place
of another site's.
"""
