//! A database whose data has turned over several times stays small, cheap to write and writable. All costs
//! are counts.
//!
//! `--include-ignored --nocapture` prints the costs of each life.
#![allow(missing_docs)]

mod archive_job;
mod capacity;
mod full_disk;
mod hosts;
mod life;
mod obsolete_files;
mod pace;
mod reclaiming;
mod shared_disk;
mod sizes;
mod trial;
mod way_out;

use hosts::{HOSTS, Host};
use life::{Disk, Mix, Plan};
use nokv_harness::foreign::Report;
use nokv_testkit::{Rng, sampled};

const N: u64 = 5 << 20;

fn assert_cost_is_independent_of_size(mix: Mix) {
    let [small, large] = [N, 10 * N].map(|bytes| Plan::new(mix, bytes).live());
    assert!(large.written <= 1.3 * small.written && large.space < 1.6, "{small:?}, then {large:?}");
}

fn assert_separation_is_no_loss(plan: Plan) {
    let [with, without] = [true, false].map(|separates| Plan { separates, ..plan }.live());
    assert!(with.written <= 1.25 * without.written, "{with:?}, but without separation {without:?}");
    assert!(with.space <= 1.5 * without.space, "{with:?}, but without separation {without:?}");
}

fn on_tight_disk(mix: Mix) -> Plan {
    Plan { disk_percent: Some(75), ..Plan::new(mix, 3 * N) }
}

fn assert_70_percent_leave_a_tenth(plan: Plan) {
    let costs = Plan { disk_percent: Some(70), ..plan }.live();
    assert!(costs.peak * 70.0 <= 90.0, "{costs:?}");
}

fn nearly_full(mix: Mix) -> Plan {
    Plan { disk_percent: Some(85), ..Plan::new(mix, 8 * N) }
}

const DISKS: [Disk; 8] = [
    Disk::Own(Report::True),
    Disk::Own(Report::Unknown),
    Disk::Own(Report::TooLarge),
    Disk::Own(Report::Constant(0)),
    Disk::SmallestPort,
    Disk::Shared(Report::True),
    Disk::Shared(Report::Unknown),
    Disk::Shared(Report::TooLarge),
];

/// The bounds are those of every host and report. Each life also checks that no write is refused or lost.
fn assert_bounds_hold_on(host: Host) {
    let mut rng = Rng::new(host as u64);
    let first = rng.below(DISKS.len() as u64) as usize;
    for disk in DISKS.into_iter().cycle().skip(first).step_by(3).take(sampled(1, DISKS.len())) {
        let mix = [Mix::Pages, Mix::Sizes, Mix::Strings][rng.below(3) as usize];
        let plan = Plan { host, disk, disk_percent: Some(60), ..Plan::new(mix, 2 * N) };
        let costs = plan.live();
        // Beside the other program, the data has 69 % of the disk. Strings cost 23 on such a disk of their
        // own.
        let written_max = if matches!(disk, Disk::Shared(_)) { 24.0 } else { 14.0 };
        assert!(costs.written < written_max && costs.space < 1.6, "{plan:?}: {costs:?}");
    }
}

#[test]
fn garbage_on_a_roomy_disk_stays_within_the_same_bounds_on_every_host() {
    for host in HOSTS {
        let costs = Plan { host, ..Plan::new(Mix::Pages, N) }.live();
        assert!(costs.written < 3.0 && costs.space < 3.0, "{host:?}: {costs:?}");
    }
}

#[test]
fn the_example_overwrites_a_file_ten_times_in_two_and_a_half_times_its_size() {
    let mut rng = Rng::new(1);
    let mut text = Vec::new();
    let bytes = sampled(3 << 20, 20 << 20);
    while text.len() < bytes {
        // Random bytes do not compress. Some paragraphs are long enough for the value log.
        let len = if rng.below(50) == 0 { rng.below(20_000) } else { rng.below(1500) };
        text.extend(rng.bytes(len as usize).iter().chain(b"\n\n"));
    }
    assert!(archive_job::import_eleven_times(&text, text.len() / 2 * 5).unwrap() == text);
}

macro_rules! lives {
    ($($(#[$attribute:meta])* $name:ident: $check:expr;)+) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() {
            $check;
        }
    )+};
}

lives! {
    the_bare_engine_stays_writable_whatever_its_disk_reports: assert_bounds_hold_on(Host::Bare);
    a_db_without_threads_stays_writable_whatever_its_disk_reports: assert_bounds_hold_on(Host::Inline);
    a_db_with_threads_stays_writable_whatever_its_disk_reports: assert_bounds_hold_on(Host::Threads);

    #[ignore = "long: .ci/run runs it"]
    overwriting_strings_costs_the_same_with_ten_times_the_data: assert_cost_is_independent_of_size(Mix::Strings);
    #[ignore = "long: .ci/run runs it"]
    overwriting_pages_costs_the_same_with_ten_times_the_data: assert_cost_is_independent_of_size(Mix::Pages);

    #[ignore = "long: .ci/run runs it"]
    separating_strings_is_no_loss: assert_separation_is_no_loss(Plan::new(Mix::Strings, N));
    separating_mixed_sizes_is_no_loss: assert_separation_is_no_loss(Plan::new(Mix::Sizes, N));
    #[ignore = "long: .ci/run runs it"]
    separating_skewed_writes_is_no_loss: assert_separation_is_no_loss(Plan::new(Mix::Skewed, N));
    #[ignore = "long: .ci/run runs it"]
    separating_expiring_values_is_no_loss: assert_separation_is_no_loss(Plan::new(Mix::Expiring, N));
    #[ignore = "long: .ci/run runs it"]
    separating_one_value_in_20_is_no_loss: assert_separation_is_no_loss(Plan::new(Mix::FewStrings(20), N));
    #[ignore = "long: .ci/run runs it"]
    separating_one_value_in_100_is_no_loss: assert_separation_is_no_loss(Plan::new(Mix::FewStrings(100), N));

    pages_on_70_percent_of_a_disk_leave_a_tenth_free: assert_70_percent_leave_a_tenth(Plan::new(Mix::Pages, 4 * N));
    #[ignore = "long: .ci/run runs it"]
    strings_on_70_percent_of_a_disk_leave_a_tenth_free: assert_70_percent_leave_a_tenth(Plan::new(Mix::Strings, 4 * N));
    #[ignore = "long: .ci/run runs it"]
    mixed_sizes_on_70_percent_of_a_disk_leave_a_tenth_free: assert_70_percent_leave_a_tenth(Plan::new(Mix::Sizes, 4 * N));
    #[ignore = "long: .ci/run runs it"]
    tables_on_70_percent_of_a_disk_leave_a_tenth_free:
        assert_70_percent_leave_a_tenth(Plan { separates: false, ..Plan::new(Mix::Strings, 4 * N) });
    #[ignore = "long: .ci/run runs it"]
    pages_on_85_percent_of_a_disk_stay_writable: nearly_full(Mix::Pages).live();
    #[ignore = "long: .ci/run runs it"]
    mixed_sizes_on_85_percent_of_a_disk_stay_writable: nearly_full(Mix::Sizes).live();

    a_lagging_follower_reads_every_write: Plan { has_follower: true, ..Plan::new(Mix::Sizes, N) }.live();

    #[ignore = "long: .ci/run runs it"]
    strings_on_a_tight_disk_stay_writable: assert_separation_is_no_loss(on_tight_disk(Mix::Strings));
    pages_on_a_tight_disk_stay_writable: on_tight_disk(Mix::Pages).live();
    #[ignore = "long: .ci/run runs it"]
    few_strings_on_a_tight_disk_stay_writable: assert_separation_is_no_loss(on_tight_disk(Mix::FewStrings(20)));
    #[ignore = "long: .ci/run runs it"]
    mixed_sizes_on_a_tight_disk_stay_writable_with_a_lagging_follower:
        Plan { has_follower: true, ..on_tight_disk(Mix::Sizes) }.live();
    #[ignore = "long: .ci/run runs it"]
    mixed_sizes_on_a_tight_disk_stay_writable_with_background_threads:
        Plan { host: Host::Threads, ..on_tight_disk(Mix::Sizes) }.live();
}
