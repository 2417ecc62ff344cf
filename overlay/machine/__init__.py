"""The overlay's state machine for membership and links.

Start at `machine`; `events` has its inputs and outputs. Nothing here does I/O: the time and the
random generator are arguments. Names such as `heal_s` are times of `overlay.timing.Profile`.

Terms:
- a *seed* is an address through which a peer was told to join the network;
- a *homeless* peer has no network yet. It *adopts* the network of the first peer that it links to;
- two dials *cross* if both peers dial each other at the same time;
- a link is *wanted* if the member table calls for it. Any other link is a *guest*, such as the
  first link of a peer that has just joined;
- a peer's *instance* is random bytes that change when its process restarts.
"""
