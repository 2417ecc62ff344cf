"""`gossipd init` and `gossipd data check`: draft a job from an owner's data, and report on them.

Where to begin reading:
- `drafted_job` writes job.toml, from what `from_table` or `from_pictures` finds in the data;
- `check` reports what a model will see of data, and whether they fit a job;
- `proposals` matches another owner's table with a job, and makes the views of the page;
- `answers` is how the daemon and the command line call these, in a child process.

An *owner* holds data at one site. A *job* (job.toml) says what all owners train together, and the
*founder* is the owner who drafts it. The *page* is gossipd's interface in a browser.
"""
