"""The protocol between the daemon and its learner. Free of torch.

Start reading at `messages`, and then at `rounds`. The daemon sends *commands*, and the learner
*replies*. Either can have a payload, in one or several parts. A *frame* carries one message and its
payload on the socket (`channel`). Large parts travel in segments (`loans`), which a *pool* reuses
(`shared_memory`).

In the shapes of payloads, `dimension` is the length of the whole model as a flat vector, and
`values` is the length of a round's message.
"""
