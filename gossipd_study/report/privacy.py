"""Builds the report's parts on what a run has revealed about this site.

"Privacy" describes the run's protection. It also has the result of the privacy meter, a membership
inference attack that the site runs on its own messages. "What left this machine" sums up the
daemon's log of sent data.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from cli.control.privacy import not_counted
from cli.tables import size
from daemon.job.posting.disclosures import GRADIENT, MEANINGS
from gossipd_study.report.document import Block, Paragraph, Table
from gossipd_study.report.facts import Facts

if TYPE_CHECKING:
    from gossipd.api.privacy import MeterReading


def privacy(facts: Facts) -> list[Block]:
    """Describe the run's protection, and how well an attack recognised this site's records."""
    blocks: list[Block] = []
    failure = facts.record.get("failed_epsilon")  # a sentence, if the promised ε did not hold
    if failure:
        blocks.append(Paragraph(f"{failure}. The figures below are no guarantee."))
    secure_sums = facts.job.get("sums")  # describes the secure aggregation, if the job has it
    if secure_sums:
        text = " ".join([*secure_sums["sentences"], secure_sums["whom"]]).strip()
        blocks.append(Paragraph(f"Secure aggregation, as this site's owner is told: {text}"))

    if facts.is_private:
        blocks.append(_differential_privacy(facts))
    elif secure_sums:
        text = (
            "Training was not differentially private: nothing limits what the sums tell about"
            " single records."
        )
        blocks.append(Paragraph(text))
    else:
        text = "Training was not private: nothing limits what the models tell about single records."
        blocks.append(Paragraph(text))

    # Show the attack only if its success rate is over two standard errors away from guessing.
    meter = facts.record.get("meter")
    if meter and abs(meter["right"] - 0.5) > 2 * meter["error"]:
        blocks.append(_attack_result(meter, is_masked=bool(secure_sums)))
    return blocks


def _differential_privacy(facts: Facts) -> Table:
    """Build the table of the privacy budget, the spent ε, and the parameters of DP-SGD."""
    settings = facts.settings["privacy"]
    spent_title = "spent on this site's records"
    if facts.continues:
        spent_title += ", with earlier runs"
    # "taken" lists the steps of DP-SGD, in phases with one noise and sampling rate.
    noises = [f"{phase['noise']:.3g}" for phase in facts.record.get("taken", ())]
    distinct_noises = dict.fromkeys(noises)
    rows = [
        ("limit for each record", f"ε = {settings['epsilon']:g}, δ = {settings['delta']:g}"),
        (spent_title, None if facts.spent is None else f"ε = {facts.spent:.2f}"),
        ("clipping norm of a record's gradient", f"{settings['clip']:g}"),
        ("noise, relative to this norm", ", ".join(distinct_noises) or None),
    ]
    outside_epsilon = not_counted(facts.record)
    if outside_epsilon:
        rows.append(("not counted", outside_epsilon))
    return Table(("differential privacy", "value"), rows)


def _attack_result(meter: MeterReading, *, is_masked: bool) -> Paragraph:
    """Say how often the membership inference attack was right.

    `meter["right"]` is its success rate, and "error" the standard error of that. "members" counts
    the training records that it tried, not members of the network."""
    # In percent, ± two standard errors.
    successes = f"{100 * meter['right']:.0f} (± {200 * meter['error']:.0f})"
    if is_masked:
        target = "unmasked updates"
        exposure = "what colluding sites could recognise"
    else:
        target = "own messages"
        exposure = "what other sites can recognise"
    limits = "A better attack may find more."
    if meter.get("omits_gradients"):
        limits += " This one did not use the mean gradients, which were sent too."
    return Paragraph(
        f"An attack on this site's {target} measured {exposure}:"
        " of a training record and another one, it found the"
        f" training record in {successes} of 100 pairs; 50 is blind guessing. This is from"
        f" {meter['members']} training records and {meter['others']} others, up to round"
        f" {meter['round']}. {limits}"
    )


def sent(facts: Facts) -> list[Block]:
    """Sum up what this site has sent, by kind and by receiver, the largest first."""
    entries = facts.record["sent"]
    if not entries:
        return [Paragraph("Nothing of this run was sent to other sites.")]
    messages_by_kind = Counter[str]()
    bytes_by_kind = Counter[str]()
    bytes_by_receiver = Counter[str]()
    for entry in entries:
        messages_by_kind[entry["what"]] += entry["messages"]
        bytes_by_kind[entry["what"]] += entry["bytes"]
        bytes_by_receiver[entry["name"]] += entry["bytes"]
    kind_rows = [
        (
            MEANINGS.get(kind, kind),
            str(messages_by_kind[kind]),
            "" if kind == GRADIENT else size(total),
        )
        for kind, total in bytes_by_kind.most_common()
    ]
    receiver_rows = [(name, size(total)) for name, total in bytes_by_receiver.most_common()]
    total_size = size(bytes_by_kind.total())
    return [
        Paragraph(f"gossipd sent no records. Other sites were given {total_size}:"),
        Table(("what", "messages", "size"), kind_rows),
        Table(("to", "size"), receiver_rows),
    ]
