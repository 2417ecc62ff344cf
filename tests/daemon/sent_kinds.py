"""Compares what each in-memory peer logs as sent with what the approval of its job names."""

from daemon.job.posting.disclosures import MEANINGS, disclosures_of


def watch_sent(catalogue):
    """Return a set that collects the kinds which a peer sends although its job's rows lack them."""
    unannounced = set()
    add = catalogue.sent.add

    def add_checked(peer, run, what, **entry):
        announced = MEANINGS  # an average, or a run that has ended
        for job in catalogue.jobs():
            if run and job.run == run:
                announced = [kind for row in disclosures_of(job.posted.job) for kind in row.kinds]
        if what not in announced:
            unannounced.add(what)
        add(peer, run, what, **entry)

    catalogue.sent.add = add_checked
    return unannounced
