"""The daemon's side of a study's totals: adding them with masks, and storing the signed answer.

Start reading at `study_run`, and then at `exchange`. The learner (`gossipd_study.statistics`) or a
script gives a site's terms, as an int64 vector. The *group of sites* is the fixed set of sites that
compute a run's totals. The *journal* has the files from which a site resumes them.

`approved_records` asks the owner again if the records behind the totals have changed. It compares
them with each earlier *state*: the hashes of the records at one approval.
"""
