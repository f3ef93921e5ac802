//! Tests whole clusters on simulated time with all kinds of faults. Replay a failure with `flotilla-sim --seed S
//! --seconds 5 --trace`; `make sim` runs many seeds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use clap::ValueEnum as _;
use flotilla_simulator::many::{Many, folder_of};
use flotilla_simulator::product::Feature;
use flotilla_simulator::summary::{REACHED, Summary};

/// Seeds, each run twice: a few seconds of work.
const SEEDS: u64 = 2;
/// Features that make a seed much longer. A test includes only those that it names.
const SLOW: &str =
    "long-delay,join,change-controllers,lost-node,lost-disk,outage,raise-replicas,backlog,foreign-data,flipped-bit";
const PROCEDURES: &str = "backup,recovery,restore,drill,failover,migration";

/// Runs seeds with these arguments, and checks that none has a violation. Returns the summaries by seed.
fn simulate(seeds: Range<u64>, arguments: &str) -> BTreeMap<u64, Summary> {
    let mut many = Many::new(Path::new(env!("CARGO_BIN_EXE_flotilla-sim")), seeds);
    many.arguments = arguments.split(' ').map(str::to_owned).collect();
    let mut summaries = BTreeMap::new();
    let outcome = many.run(|seed, summary| {
        assert!(
            summary.violations.is_empty(),
            "flotilla-sim {arguments} --seed {seed} --trace\n{summary}"
        );
        summaries.insert(seed, summary.clone());
    });
    outcome.expect("the seeds run");
    summaries
}

fn sum(summaries: BTreeMap<u64, Summary>) -> Summary {
    let mut total = Summary::default();
    summaries.into_values().for_each(|summary| total.add(summary));
    total
}

/// Digests by seed.
fn digests() -> Vec<(u64, u64)> {
    let digest = |(seed, summary): (u64, Summary)| {
        assert!(summary.counted("acked") > 50, "seed {seed} says little: {summary}");
        (seed, summary.digest)
    };
    simulate(0..SEEDS, "--seconds 5").into_iter().map(digest).collect()
}

#[test]
fn pending_messages_arrive_once_on_time_and_acked_ones_are_not_redelivered() {
    let total = sum(simulate(0..SEEDS, "--kinds --seconds 5"));
    for kind in ["delayed", "committed", "acknowledged one by one"] {
        assert!(total.counted(kind) > 20, "that says little: {total}");
    }
}

#[test]
fn a_seed_ignores_the_files_of_a_killed_simulator_with_the_same_process_id() {
    let directory = folder_of(0).display().to_string();
    // `exec` keeps the shell's process id. A file is in the way of the first node's directory.
    let output = Command::new("sh")
        .args(["-c", r#"mkdir -p "$0$$" && touch "$0$$/n1" && exec "$@""#])
        .arg(directory.strip_suffix('0').unwrap())
        .args([env!("CARGO_BIN_EXE_flotilla-sim"), "--seed", "0", "--seconds", "1"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Runs seeds of the whole product with these features, of which each must take effect in one seed.
fn simulate_product(seeds: Range<u64>, with: &str, without: &str) {
    let slow = SLOW
        .split(',')
        .filter(|name| !with.split(',').any(|wanted| wanted == *name));
    let without = slow.chain([without]).collect::<Vec<_>>().join(",");
    let arguments = format!("--product --seconds 10 --with {with} --without {without}");
    let total = sum(simulate(seeds, &arguments));
    for name in with.split(',') {
        let feature = Feature::from_str(name, false).unwrap();
        assert!(
            total.counted(&format!("{REACHED}{feature:?}")) > 0,
            "no seed reached {name}: {total}"
        );
    }
}

#[test]
fn routine_operations_on_every_kind_of_topic_lose_nothing() {
    let kinds = "fifo,compacted,lite,expiring,tiered,delayed,transactional,lmq,pull,pop";
    let operations = "create,change,grow,recreate,delivery-limit,move,drain,evacuate";
    let with = format!("{kinds},{operations},bucket-outage,corrupt-uploads,missing-mount");
    simulate_product(0..6, &with, PROCEDURES);
}

#[test]
fn full_disks_delay_messages_but_lose_none_and_empty_again() {
    simulate_product(0..1, "backlog", PROCEDURES);
}

#[test]
fn replicas_and_controllers_are_added_while_an_upgrade_is_unfinished() {
    simulate_product(0..1, "raise-replicas,change-controllers,upgrade", PROCEDURES);
}

#[test]
fn a_node_that_never_returns_is_replaced() {
    simulate_product(1..2, "lost-node", PROCEDURES);
}

#[test]
fn recovery_loses_only_entries_missing_on_the_survivor() {
    simulate_product(
        0..2,
        "recovery,compacted,tiered,move,dead-letters",
        "backup,restore,drill,failover,migration",
    );
}

#[test]
fn restore_succeeds_and_drill_leaves_the_cluster_unaffected() {
    simulate_product(0..1, "restore,drill,tiered", "recovery,failover,migration");
}

#[test]
fn a_failover_and_its_failback_lose_nothing() {
    simulate_product(
        0..1,
        "failover,failback,change,lmq",
        "backup,recovery,restore,drill,migration",
    );
}

#[test]
fn a_migration_loses_nothing() {
    simulate_product(0..1, "migration,lite,pop", "backup,recovery,restore,drill,failover");
}

fn play(scenario: &str) {
    simulate(1..2, &format!("--scenario {scenario}"));
}

#[test]
fn queue_moved_back_reports_its_min_offset_after_expiry() {
    play("returned-queue");
}

#[test]
fn recreated_topic_is_never_confused_with_the_deleted_one() {
    play("recreated-topic");
}

#[test]
fn new_leader_does_not_apply_a_stale_retention_time() {
    play("raised-retention");
}

#[test]
fn one_skewed_clock_neither_deletes_nor_delays_messages() {
    play("wrong-clock");
}

#[test]
fn long_retention_topic_does_not_pin_the_shared_log() {
    play("long-kept");
}

#[test]
fn leader_kill_causes_a_short_pause_and_no_errors() {
    play("leader-killed");
}

#[test]
fn a_silent_leader_is_replaced_in_time_and_acknowledges_nothing() {
    play("leader-silent");
}

#[test]
fn network_cut_delays_only_the_sends_that_cross_it() {
    play("link-cut");
}

#[test]
fn a_killed_controller_is_replaced_in_time() {
    play("controller-killed");
}

#[test]
fn quorum_loss_rejects_sends_in_time_and_other_groups_continue() {
    play("quorum-lost");
}

#[test]
fn queue_has_one_writer_after_move_source_loses_quorum() {
    play("move-source-lost");
}

#[test]
fn queue_has_one_writer_after_move_target_loses_quorum() {
    play("move-target-lost");
}

#[test]
fn queue_has_one_writer_after_move_source_and_target_lose_quorum() {
    play("move-both-lost");
}

#[test]
fn controllers_lost_during_a_move_are_rebuilt_without_data_loss() {
    play("controllers-lost");
}

#[test]
fn a_rolling_restart_fails_no_send() {
    play("rolling-restart");
}

#[test]
fn a_node_with_a_slow_disk_gives_up_leadership_in_time() {
    play("slow-disk");
}

#[test]
fn queue_move_causes_a_short_pause_and_no_errors() {
    play("queue-moves");
}

#[test]
fn kill_during_a_queue_move_causes_a_short_pause() {
    play("queue-move-kills");
}

#[test]
fn network_cut_during_a_queue_move_causes_a_bounded_pause() {
    play("queue-move-cuts");
}

#[test]
fn kill_during_an_evacuation_causes_a_short_pause() {
    play("evacuation");
}

#[test]
fn a_failing_bucket_delays_no_send_and_its_backup_restores() {
    play("bucket-faults");
}

#[test]
fn tiering_through_faults_loses_no_message_and_leaves_no_object() {
    play("tiering");
}

#[test]
fn a_mirror_equals_its_source_after_kills_moves_and_cuts() {
    play("links");
}

#[test]
fn cutover_loses_no_acked_send_and_promotion_fails_no_send() {
    play("cutover");
}

#[test]
fn compaction_through_moves_and_power_losses_keeps_the_latest_values() {
    play("compaction");
}

#[test]
fn light_queues_deliver_in_order_through_moves_and_power_losses() {
    play("light-queues");
}

#[test]
fn long_polls_wake_up_at_once_and_expire_on_time() {
    play("wake-ups");
}

#[test]
fn offsets_of_pulls_are_stored_later_and_overwrite_nothing() {
    play("pull-offsets");
}

#[test]
fn timers_fire_neither_early_nor_late() {
    play("timers");
}

#[test]
fn delivery_limit_rate_is_met_across_a_kill_and_on_a_single_queue() {
    play("delivery-limit");
}

#[test]
fn power_losses_with_async_flush_leave_equal_replicas() {
    play("async-flush");
}

#[test]
fn client_histories_are_consistent_under_faults_and_deterministic() {
    let first = digests();
    assert_eq!(first.len(), SEEDS as usize);
    assert_eq!(first, digests());
}

#[test]
fn a_cluster_in_three_zones_stays_balanced_while_it_grows_and_shrinks() {
    play("six-nodes");
}
