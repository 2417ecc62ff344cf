"""Secure aggregation in the learner: the masked sum, and the exchange that is built on it.

Start reading at `masked_sum`, and then at `exchange`. In this folder, a group is always a sum
group. All its members start a round from the same joint model.

A member's *message* is one float32 vector: the exchanged values of its trained model, followed by
any scalars and gradients. Its update is the message minus the joint model. A *word* is a value that
was rounded to an integer of 16 or 32 bits, and the *unit* is the value that the integer 1 stands
for. An *exponent* e is a public bound on an update: all its values lie between −2**e and 2**e.
"""
