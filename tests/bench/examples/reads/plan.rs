//! The steps of a run. The parent and every worker derive the same list from the number of rows.

/// A workload is cut into slices, and the engines take turns after each, so that noise hits all alike.
const SLICES: usize = 8;

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Loads all rows, and overwrites popular ones. From then on, one row is written a few times a second.
    Fill,
    StopWrites,
    /// The parent sleeps before this step, so that the engines notice that they are idle.
    Wait,
    /// Waits for background work.
    Settle,
    ScanAll,
    Gets {
        count: u64,
    },
    /// Scans from popular keys.
    Scans {
        count: u64,
        length: usize,
    },
    UniformScans {
        count: u64,
        length: usize,
    },
}

impl Step {
    pub fn operations(self) -> u64 {
        match self {
            Self::Fill | Self::StopWrites | Self::Wait | Self::Settle | Self::ScanAll => 0,
            Self::Gets { count } | Self::Scans { count, .. } | Self::UniformScans { count, .. } => count,
        }
    }
}

/// One row of the table.
pub struct Workload {
    pub name: String,
    /// They run first.
    pub unmeasured: Vec<Step>,
    pub steps: Vec<Step>,
    pub operations: u64,
}

impl Workload {
    fn new(name: String, slice: Step) -> Self {
        let mut steps = vec![slice; SLICES];
        // A workload pays for the compactions that it causes.
        steps.push(Step::Settle);
        Self { name, unmeasured: Vec::new(), steps, operations: SLICES as u64 * slice.operations() }
    }
}

pub fn workloads(rows: u64) -> Vec<Workload> {
    let warm_up = [Step::Settle, Step::ScanAll, Step::Gets { count: rows * 3 / 10 }];

    // These scans are too few to make NoKV merge its sorted runs.
    let mut all = reads(rows, "while written");
    all[0].unmeasured = [&[Step::Fill, Step::Wait][..], &warm_up].concat();

    // NoKV merges them when the writes pause. That work has a row of its own.
    all.push(Workload {
        name: "the pause, for each stored row".to_owned(),
        unmeasured: Vec::new(),
        steps: vec![Step::StopWrites, Step::Wait, Step::Settle],
        operations: rows,
    });
    let mut paused = reads(rows, "after a pause");
    paused[0].unmeasured = warm_up.to_vec();
    all.extend(paused);

    // With the earlier ones, 45,000 scans.
    let many = Step::Scans { count: scaled(1_625, rows), length: 50 };
    all.push(Workload::new("more scans of 50 rows".to_owned(), many));
    all.extend(reads(rows, "after many scans"));
    all
}

/// The steps in the order in which the parent asks for them.
pub fn all_steps(rows: u64) -> Vec<Step> {
    workloads(rows).into_iter().flat_map(|workload| [workload.unmeasured, workload.steps].concat()).collect()
}

fn reads(rows: u64, when: &str) -> Vec<Workload> {
    let workload = |name: &str, slice: Step| Workload::new(format!("{name} {when}"), slice);
    vec![
        workload("get", Step::Gets { count: scaled(20_000, rows) }),
        workload("10 rows", Step::Scans { count: scaled(1_500, rows), length: 10 }),
        workload("50 rows", Step::Scans { count: scaled(500, rows), length: 50 }),
        workload("10,000 rows", Step::UniformScans { count: scaled(3, rows), length: 10_000 }),
    ]
}

fn scaled(per_million_rows: u64, rows: u64) -> u64 {
    (per_million_rows * rows).div_ceil(1_000_000)
}
