"""Each sentence of docs/privacy.md that promises something, and the tests that hold it."""

import functools
import re
from pathlib import Path

import pytest

from gossipd_study.report.privacy import KINDS

ROOT = Path(__file__).parents[1]
PAGE = " ".join((ROOT / "docs" / "privacy.md").read_text().split())

# Words of the sentence, and the names of its tests without "test_".
PROMISES = {
    "that asks, unless you block it": "nothing_is_sent_past_the_gate",
    "your exact number of records with a roster": (
        "exact_numbers_leave_only_if_the_job_tells_them_anyway"
    ),
    "figures that you choose to share": (
        "the_owner_decides_what_neighbours_see figures_of_a_private_job_stay_at_home"
    ),
    "trains on your data only after `gossipctl job approve`": (
        "a_job_for_private_data_waits_for_the_owner"
        " a_job_without_approval_gets_no_model_of_private_data"
    ),
    "lists what each present or former member was given": (
        "what_was_sent_is_recorded_and_leaks_are_measured"
        " each_kind_of_message_is_recorded_or_known_to_have_no_figures"
    ),
    "The same lines in `gossipd.toml` refuse all other jobs": (
        "the_owner_can_refuse_all_other_jobs_also_running_and_added_ones"
    ),
    "The default is a majority, or all members": (
        "the_smallest_group_is_a_majority_or_all_if_updates_repeat"
    ),
    "With fewer than *k*, training waits": "below_the_smallest_group_members_wait_and_say_for_whom",
    "only 16 add updates": (
        "of_more_than_16_members_those_that_all_approved_sum_and_the_others_follow"
    ),
    "costs the others one round": "a_daemon_that_crashes_costs_one_round_and_returns",
    "Other members get only masked slices": (
        "a_masked_sum_has_these_ways_and_no_more shares_look_random_until_all_are_added"
    ),
    "asks for your model gets the joint model": (
        "at_every_moment_of_a_round_all_ways_give_the_joint_model"
        " the_model_that_a_member_gets_within_a_round_is_the_last_sum"
    ),
    "colluding members cannot isolate your update": (
        "masks_cancel_only_with_the_same_group_and_context"
        " a_world_ends_with_one_model_and_exposes_no_update"
    ),
    "Only members that still train": (
        "only_updates_of_approved_members_count a_resting_member_adds_zeros_and_does_not_count"
    ),
    "only the members present when you approve": (
        "a_member_that_joins_after_it_was_shown_counts_only_after_another_approval"
    ),
    "all members present at your first sum count": (
        "without_an_approval_the_members_count_that_are_there_at_the_first_sum"
    ),
    "only the members of its sites count": (
        "a_secure_study_is_repeated_without_a_site_after_one_approval"
    ),
    "lowers *k* or drops the masks waits for your approval": (
        "later_versions_keep_the_members_and_ask_before_they_hide_less"
    ),
    "One absent member halts the job": (
        "a_member_whose_update_repeats_sums_only_with_all_approved_members"
    ),
    "the site waits until its owner approves the new group": (
        "the_others_go_on_without_a_member_only_if_each_consents"
        " a_new_version_leaves_a_member_out_unasked_only_from_fresh_weights"
    ),
    "each update with earlier ones": "a_repeated_update_is_masked_for_the_same_members_only",
    "One script's first weights leave": (
        "of_all_scripts_only_one_gives_its_weights_and_only_to_enough"
    ),
    "withholds shared figures that rest on fewer than ten records": (
        "a_figure_is_withheld_if_it_rests_on_too_few figures_of_too_few_records_stay_at_home"
        " rare_values_stay_with_their_owner a_file_has_no_baseline_of_too_few_records"
    ),
    "The records of one group, such as a patient, count as one": (
        "what_few_patients_have_stays_with_their_owner figures_for_a_common_scale_count_patients"
    ),
    "a membership inference attack on your own peer's messages": (
        "messages_add_up_and_blind_guessing_is_a_half"
    ),
    "each step samples records, clips their gradients and adds noise": (
        "trained_values_get_noise_and_others_none secret_numbers_are_uniform_and_normal"
    ),
    "one record makes any outcome at most": (
        "epsilon_is_that_of_another_accountant tables_with_numbers_categories_gaps_and_texts"
        " arrays_and_pictures_with_every_augmentation bases_that_are_frozen_or_fine_tuned"
        " in_a_private_job_one_record_moves_no_other"
    ),
    "new secret random numbers in every step": (
        "each_step_changes_the_pictures_anew dropout_masks_are_not_repeated_from_a_checkpoint"
    ),
    "names stored runs with `data.augment`": "privacy_doctor_and_report_name_the_run",
    "refuses models from runs without privacy": (
        "a_private_job_goes_on_from_private_models_only"
        " a_private_job_imports_no_model_that_was_trained_without_privacy"
    ),
    "Private jobs refuse unfrozen BatchNorm": (
        "batchnorm_is_refused_unless_it_is_frozen noise_that_hides_liars_is_refused"
    ),
    "An approval allows the job's ε once": (
        "the_same_private_job_again_needs_another_approval"
        " an_untouched_budget_holds_for_the_same_job_once"
    ),
    "has the ε of all of them together": "the_record_has_the_epsilon_of_a_model_with_its_ancestors",
    "train private jobs only": "an_owner_who_requires_privacy_refuses_other_jobs",
    "for all jobs on these data together": (
        "the_owners_limit_counts_other_jobs_too"
        " jobs_that_train_at_the_same_time_share_the_owners_limit"
    ),
    "records steps on disk before taking them": (
        "the_steps_are_counted_before_they_are_taken the_ledger_never_has_less_than_was_taken"
    ),
    "stops training and only averages": "after_crashes_the_budget_ends_and_mixing_goes_on",
    "private training waits until you state the ε": (
        "a_restored_directory_trains_nothing_private_until_the_owner_speaks"
    ),
    "gossipctl privacy reset --new-data": "private_steps_add_up_until_there_are_new_data",
    "Opacus then makes each optimizer step private": (
        "the_ledger_has_the_steps_of_opacus_accountant a_step_that_would_not_be_private_is_refused"
    ),
    "The script waits while the daemon is away or the budget is spent": (
        "a_script_waits_for_a_learner_that_has_crashed"
        " at_the_end_of_the_budget_the_script_takes_no_more_steps"
    ),
}


@functools.cache
def names_of_tests():
    texts = (path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    return {name for text in texts for name in re.findall(r"def test_(\w+)", text)}


@pytest.mark.parametrize("words", PROMISES)
def test_the_page_makes_the_promise_and_its_tests_exist(words):
    assert words in PAGE
    assert set(PROMISES[words].split()) <= names_of_tests()


def test_the_page_lists_every_kind_of_what_is_sent():
    assert [kind for kind in KINDS if f"`{kind}`" not in PAGE] == []
