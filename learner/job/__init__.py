"""The job: its settings, their checks, and the decisions that follow from them. Free of torch.

Start reading at `settings`, and then at `reading`. Daemons and the laboratory share the decisions,
such as `group_plan` and `lags`.

A check returns a list of `Problem(source, key, what is wrong, hint)`. Its argument `source` names
the job in these messages.

A *code reference* such as `package.module:name` points to a user's own code, which is also called
code *from outside*. An algorithm's *traits* are its properties (`algorithms`). A key is *open* if
the file of a script's job leaves it out, for gossipd or the script to choose.
"""
