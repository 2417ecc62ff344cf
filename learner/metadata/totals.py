"""The texts that tell an owner what a study's totals reveal to the other sites.

`revealed` assembles them. The study package computes the totals, but these texts are in the core,
because an owner reads them before approving a job (docs/studies/totals.md).

With three or more sites, random masks hide each site's part of a total. These masks are separate
from those of secure aggregation, which hide the updates during training.
"""

from __future__ import annotations

from learner.job.analysis import Analysis, why_too_many_terms
from learner.job.settings import Job

# A site does not reveal the name of a treatment arm with fewer patients than this. Such a rare
# value could be a free-text remark about those patients.
MIN_IN_NAMED_ARM = 3

# The texts for the owner. OF_X says what the statistic or option X reveals.
MASKED = "Your part of each total is masked. All other sites together could work it out."
PLAIN = "With two sites, totals are NOT MASKED: the other site learns your part of each."
DIFFERENCES = "Two studies that differ by a site or a few records reveal that difference."
SITE_NOTES = "The answer names your recodings and the warnings about your table, without counts."
OF_ARMS = (
    "The others can learn the name of any value of {column} that at least {count} of your patients"
    " have, and how many records are in no arm that is shown."
)
OF_SCRIPT = (
    "All sites get the totals of what your script passes to gossipd.total. Nothing checks how many"
    " records they rest on, so they can show a single one."
)
IN_GENERAL = (
    "The statistics use all your rows. They get coarser where a site could subtract its own part"
    " and be left with a few records. The others learn where that is so, your limit for small"
    " counts, numbers of missing values, which columns have extreme numbers, and the names of your"
    " frequent values."
)
BEGUN_EARLIER = "In a study that gossipd 0.3.0 has begun, they cannot get coarser: {consequence}."
OF_TABLE_ONE = (
    "Table 1 reveals counts, sums and sums of squares by {by}. The search for quartiles reveals"
    " a histogram, and single patients' exact numbers near each quartile."
)
OF_REGRESSION = (
    "The regression reveals sums of its columns and of their products, and so small counts of two"
    " values together."
)
OF_INCOMPLETE_ROWS = "Its totals can show a few rows that are left out, or that have a rare value."
OF_LEFT_OUT_SITE = "If it goes on without your rows, the difference can show your site's sums."
OF_OUTCOMES_BY_ARM = "It reveals the outcomes by {column}."
OF_SITE_EFFECTS = (
    "Site effects reveal your site's level of the outcome, unless few records have or lack it, and"
    " can reveal your mean of each column, and that your site is small."
)
OF_CURVES = (
    "The curves reveal the time of every event{step}, and the number at risk then{by}. If only one"
    " other site has events, it knows which are yours."
)
OF_FOLLOW_UP = (
    "The median follow-up reveals how many records are censored at those and a few regular times,"
    " and single times of censoring near that median."
)


def has_answer(job: Job) -> bool:
    """Whether the job has a study's answer: an evaluation, or built-in statistics."""
    return job.has_statistics or job.study.evaluation != "none"


def has_totals(job: Job) -> bool:
    """Whether the sites add up numbers: for an answer, or for the owners' script."""
    return has_answer(job) or job.statistics.script


def has_plain_totals(job: Job) -> bool:
    """Whether the job has totals, but expects too few sites for masks."""
    return has_totals(job) and len(job.study.expected) <= 2


def revealed(job: Job) -> list[str]:
    """What an owner reads about the totals before approving the job."""
    if not has_totals(job):
        return []
    sentences = [PLAIN if has_plain_totals(job) else MASKED]
    sentences += revealed_by_statistics(job)
    # `compare` names the column whose values are the treatment arms.
    if job.statistics.compare:
        sentences.append(OF_ARMS.format(column=job.statistics.compare, count=MIN_IN_NAMED_ARM))
    sentences += revealed_by_evaluation(job)
    # The job reads a table if it has columns, or their hash (`attached`).
    if has_answer(job) and (job.data.columns or job.data.attached):
        sentences.append(SITE_NOTES)
    if job.statistics.script:
        sentences.append(OF_SCRIPT)
    sentences.append(DIFFERENCES)
    return sentences


def revealed_by_statistics(job: Job) -> list[str]:
    if not job.has_statistics:
        return []
    asked = job.statistics
    sentences = [IN_GENERAL]
    is_masked = len(job.study.expected) > 2
    # A site may have begun this study with 0.3.0, unless it is closed: that release had none.
    if not job.study.closed:
        consequence = "only the masks protect you" if is_masked else "your site then stops instead"
        sentences.append(BEGUN_EARLIER.format(consequence=consequence))
    if asked.table_one:
        sentences.append(OF_TABLE_ONE.format(by=asked.compare or "outcome"))
    if asked.regression != "none":
        sentences.append(OF_REGRESSION)
        if warning := why_too_many_terms(job):
            sentences.append(f"However, {warning.text}.")
        if asked.compare:
            sentences.append(OF_OUTCOMES_BY_ARM.format(column=asked.compare))
        if is_masked or not job.study.closed:
            sentences.append(OF_INCOMPLETE_ROWS)
        if not job.privacy.secure_aggregation:
            sentences.append(OF_LEFT_OUT_SITE)
        if asked.site_effects and asked.regression != "cox":  # Cox's has no intercepts
            sentences.append(OF_SITE_EFFECTS)
    if asked.curves:
        step = f" in steps of {asked.time_step:g}" if asked.time_step else ""
        # Whether exact times are allowed depends on the columns. If these are unknown, warn too.
        if step and (not job.data.columns or Analysis.of(job).allows_exact_times):
            step += " (exactly, if the threshold is 1)"
        column = asked.curves_by or asked.compare
        by = f", by {column}" if column else ""
        sentences.append(OF_CURVES.format(step=step, by=by))
        sentences.append(OF_FOLLOW_UP)
    return sentences


def revealed_by_evaluation(job: Job) -> list[str]:
    if job.study.evaluation == "none":
        return []
    is_held_out = job.study.evaluation == "held-out"  # otherwise cross-validation
    sites = len(job.study.expected)
    records = "held-out records" if is_held_out else "records, also the held-out ones"
    lines = [
        f"For the evaluation, every site gets totals over all sites' {records}: their number, the"
        " models' errors, and a histogram of the predictions by outcome. A bin can hold a single"
        " record, so a member who knows a person's inputs may learn that person's outcome."
    ]
    if not is_held_out:
        text = (
            "Cross-validation trains five more models, and every site gets their averages in each"
            " round."
        )
        if job.model.site_intercepts:
            text += " Their intercepts show this site's base rate in each fold."
        lines.append(text)
    is_secure = job.privacy.secure_aggregation
    if not is_held_out and not why_none_left_out(job, sites):
        # By the number of sites: why masks hide nothing when one site is left out.
        unmasked = {
            2: " With two sites, it is the other site's own model.",
            3: " With three sites, its sum has two contributors, so each sees the other's model.",
        }
        lines.append(
            "One more model is trained without each site. It shows that site's number of records,"
            f" and roughly how they change the joint model.{unmasked.get(sites, '')}"
        )
    if sites > 2 and not is_secure:
        lines.append(
            "If only two sites have an outcome, each can work out the other's figure for it."
        )
    return lines


def why_none_left_out(job: Job, sites: int) -> str:
    """Say why cross-validation cannot train a model without one of the `sites`; '' if it can."""
    min_sites = max(3, job.training.min_peers)
    if job.privacy.secure_aggregation and sites <= min_sites:
        return f"secure aggregation allows no sum of fewer than {min_sites} sites"
    return ""


def asked_threshold(job: Job) -> int:
    """Return the threshold for small cells that a job asks its sites for, or 0."""
    return job.statistics.least_records if job.has_statistics else 0


def revealed_by_threshold(job: Job, own: int) -> str:
    """Say what the job's threshold would reveal, to an owner whose `own` one is higher."""
    asked = asked_threshold(job)
    group = "a single patient" if asked == 1 else f"as few as {asked} patients"
    text = (
        f"The study asks to lower your threshold for small numbers from {own} to {asked}. The other"
        f" sites, and all who read the answer, could then see the values and outcomes of {group}"
    )
    if job.statistics.curves and asked == 1:
        text += ", and the time of each event"
    return f"{text}."
