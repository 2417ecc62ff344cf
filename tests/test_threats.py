"""Each defence in the table of threats (docs/security.md) has tests, and they exist."""

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
# For each threat: files or folders in tests/. Below a file stand the tests that are meant, if not
# all of them are.
PROOFS = {
    "A stranger connects or intercepts traffic": """
        system/test_attacks.py
            test_without_a_certificate_only_enrolment_is_reached
            test_a_certificate_of_another_authority_is_refused
            test_an_expired_certificate_is_refused
        system/test_relays.py
    """,
    "A ticket is reused or intercepted": """
        system/test_attacks.py
            test_a_used_ticket_lets_nobody_else_in
            test_an_altered_ticket_is_refused
            test_an_expired_ticket_is_refused_whatever_it_says_itself
            test_a_daemon_with_a_damaged_ticket_says_so_and_does_not_start
        overlay/enrolment/test_protocol.py
    """,
    "A relay wants jobs or tickets": """
        overlay/links/test_relay_members.py
        overlay/membership/test_participants.py
        system/test_relay_command.py
    """,
    "A member impersonates another": """
        system/test_attacks.py
            test_nobody_speaks_under_a_stolen_id
            test_a_data_link_belongs_to_whoever_holds_its_control_link
    """,
    "A member abuses key changes": """
        overlay/membership/test_revocations.py
            test_all_successors_of_a_key_that_names_several_are_excluded
            test_a_member_cannot_name_another_member_as_its_successor
    """,
    "An issuer revokes others' members": """
        overlay/membership/test_revocations.py
            test_an_issuer_revokes_only_plain_members_that_it_certified
            test_an_issuer_cannot_certify_a_foreign_key_to_revoke_it
    """,
    "A revoked member returns": """
        system/test_attacks.py
            test_a_revoked_peer_is_told_dropped_and_refused_everywhere
        system/test_network.py
            test_a_revoked_member_is_out_everywhere_and_stays_out
    """,
    "Membership messages are forged or replayed": """
        system/test_attacks.py
            test_a_forged_word_costs_the_link_and_changes_nothing
            test_a_replayed_record_is_no_news
            test_what_was_said_in_another_network_does_not_count_in_this_one
        overlay/membership/test_verification.py
            test_a_members_words_about_its_earlier_incarnations_are_not_checked
    """,
    "A healthy member is reported dead": """
        system/test_attacks.py
            test_a_single_lying_observer_evicts_nobody
            test_a_lie_about_a_life_far_ahead_does_not_lock_a_member_out
        overlay/test_lying_member.py
            test_two_or_three_observers_that_lie_for_a_minute_evict_nobody
            test_a_member_that_accuses_everybody_makes_nobody_suspect_and_nobody_answers
        system/test_chaos.py
            test_a_daemon_that_cannot_be_dialled_comes_back_by_dialling
        overlay/machine/test_reachability.py
    """,
    "A member points peers at a stranger's address": """
        overlay/links/test_relays.py
        overlay/machine/test_dialer.py
            test_the_members_share_the_dials_of_one_that_this_peer_never_reached
    """,
    "The home router's port is exposed": """
        daemon/port_mapping/test_keeper.py
    """,
    "Connections flood or stall a peer": """
        overlay/machine/test_machine.py
            test_guests_whose_tables_never_agree_make_room_for_a_newcomer
        overlay/links/test_admission.py
            test_one_address_starts_few_handshakes_a_second
        overlay/transport/test_tls_stream.py
            test_records_without_data_leave_time_for_other_tasks
        system/test_attacks.py
            test_while_200_connections_stall_an_honest_peer_joins
    """,
    "Messages flood a peer": """
        system/test_attacks.py
            test_twenty_stay_alive_and_linked_while_a_member_floods_10000_messages_a_second
            test_rounds_go_on_while_a_member_floods
        overlay/membership/test_broadcast.py
            test_a_member_that_changes_its_record_all_the_time_is_passed_on_once_a_second
        overlay/transport/test_frame_limit.py
    """,
    "Messages are huge or malformed": """
        system/test_attacks.py
            test_a_bomb_on_a_control_link_costs_that_link
            test_a_bomb_on_a_data_link_or_at_enrolment_costs_that_connection
            test_rubbish_offered_as_a_round_is_refused_and_counted_and_rounds_go_on
        fuzz/
    """,
    "A member replaces the job": """
        system/test_attacks.py
            test_a_plain_members_job_is_nobodys
        daemon/job/posting/test_authors.py
    """,
    "A member sends poisoned models": """
        system/test_liars.py
    """,
    "Models reveal records": """
        learner/training/test_private_gradients.py
        learner/test_private_learner.py
        system/test_private_crashes.py
    """,
    "Members read one member's update": """
        system/witness/test_eight_daemons.py
        daemon/job/sums/test_seeded_worlds.py
        daemon/job/posting/test_approval_keeper.py
    """,
    "A job trains on your data unasked": """
        daemon/test_private_runs.py
    """,
    "A job runs code": """
        learner/test_no_pickle.py
        daemon/job/posting/test_board.py
        learner/sandbox/test_confinement.py
        system/test_brought_code.py
    """,
    "A pretrained base is swapped or contains code": """
        gossipd/bases/test_pin.py
        gossipd/bases/test_contents.py
    """,
    "A model file contains code": """
        study/commands/test_prediction.py
    """,
    "Other users or websites call the control API": """
        system/test_control_attacks.py
            test_a_cross_site_post_is_refused
            test_the_read_only_token_cannot_stop_the_daemon
            test_a_json_bomb_is_survived
            test_a_slow_loris_is_cut_while_another_client_is_served
            test_who_reads_nothing_does_not_keep_the_daemon_from_leaving
    """,
    "Others open the dashboard": """
        study/page/test_page.py
        system/test_dashboard.py
            test_a_wrong_token_and_a_foreign_page_are_refused
    """,
    "Keys or tokens leak": """
        system/test_control_attacks.py
            test_tokens_are_the_owners_alone_and_in_no_log_status_or_event
        daemon/identity/test_credentials.py
        overlay/enrolment/test_tickets.py
    """,
    "A peer's text contains terminal escapes": """
        system/test_text_from_outside.py
        cli/test_gossipctl.py
            test_no_text_of_a_peer_moves_the_terminal_or_makes_a_line
    """,
}


def test_the_page_has_the_threats_that_have_tests():
    page = (TESTS.parent / "docs" / "security.md").read_text()
    section = page.partition("## Threats and defences")[2].partition("\n## ")[0]
    _heading, *threats = re.findall(r"^\| (.+?) \|", section, re.MULTILINE)
    assert threats == list(PROOFS)


@pytest.mark.parametrize("threat", PROOFS)
def test_the_tests_of_a_defence_exist(threat):
    source = ""
    for word in PROOFS[threat].split():
        if "/" in word:
            path = TESTS / word
            files = path.glob("test_*.py") if path.is_dir() else [path]
            source = "".join(file.read_text() for file in files)
            assert "def test_" in source, word
        else:
            assert f"def {word}(" in source
    assert source
