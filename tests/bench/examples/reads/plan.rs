//! The steps of a run. The parent and every worker derive the same list from the number of rows.

/// A workload is cut into slices, and the engines take turns after each, so that noise hits all alike.
const SLICES: usize = 8;

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Loads all rows, and overwrites popular ones.
    Fill,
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
            Self::Fill | Self::Settle | Self::ScanAll => 0,
            Self::Gets { count } | Self::Scans { count, .. } | Self::UniformScans { count, .. } => count,
        }
    }
}

/// One row of the table.
pub struct Workload {
    pub name: String,
    pub steps: Vec<Step>,
}

impl Workload {
    fn new(name: String, slice: Step) -> Self {
        let mut steps = vec![slice; SLICES];
        // A workload pays for the compactions that it causes.
        steps.push(Step::Settle);
        Self { name, steps }
    }
}

pub fn warm_up(rows: u64) -> [Step; 3] {
    [Step::Settle, Step::ScanAll, Step::Gets { count: rows * 3 / 10 }]
}

pub fn workloads(rows: u64) -> Vec<Workload> {
    let mut all = reads(rows, "after overwrites");
    // These make NoKV merge its sorted runs. The scans before them are few, so that they see the unmerged tree.
    let many = Step::Scans { count: scaled(15_000, rows), length: 50 };
    all.push(Workload::new("many scans of 50 rows".to_owned(), many));
    all.extend(reads(rows, "after many scans"));
    all
}

/// The steps in the order in which the parent asks for them.
pub fn all_steps(rows: u64) -> Vec<Step> {
    let mut steps = vec![Step::Fill];
    steps.extend(warm_up(rows));
    steps.extend(workloads(rows).into_iter().flat_map(|workload| workload.steps));
    steps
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
