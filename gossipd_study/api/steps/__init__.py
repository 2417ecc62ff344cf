"""The control API's methods for the steps of the page, from an invitation to the answer.

Start reading at `status`, which tells the page its step, and at `working`. An invited site goes
through `data`, and a founder through `data`, `founding`, `reach` and `sites`.

An upload is *chosen* while its owner checks it, and *in use* once the job trains on it. The *meant
job* is the one that the current call is about (`application.meant_job`).
"""
