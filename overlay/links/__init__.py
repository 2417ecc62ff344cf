"""Runs the connections to other peers on Trio: dials, handshakes, rate limits and closing.

Start at `manager`, which runs the open links. `connector` dials them and `acceptor` accepts them.
`overlay.machine` makes the decisions, and `LiveLinks.step` passes events to it. A new peer gets its
certificate through `overlay.enrolment`.

A *ring* is a relay's request to a neighbour to dial it back and take a call, as on a telephone
(`relays`).
"""
