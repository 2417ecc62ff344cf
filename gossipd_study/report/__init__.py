"""Writes the report on a run, for `gossipctl report`. `gossipctl results` shows some of its parts.

`facts` asks the daemon for what it knows. `content` arranges that into a `document`, with the help
of one module for each subject, such as `methods` or `privacy`. `page` renders the document as HTML,
and `markdown` as Markdown.

An `answer` is a result of job.results, as JSON; `gossipd_study.answer` has its types. A withheld
figure is None there, and a star in print. A `comparison` is a result of `gossipctl compare`, on
this site's held-out records.
"""
