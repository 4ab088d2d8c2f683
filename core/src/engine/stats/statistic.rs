//! The declaration of a statistic: its names, unit and help. Every view of the statistics iterates over these.
//!
//! 1. A metric's name starts with `nokv_` and ends in its unit, and a counter's in `_total`.
//! 2. A metric of time is in seconds, whatever the unit of its statistic.

/// The unit of a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A count, a flag, or a number without a unit.
    Count,
    /// The number of a thing, which is never rounded.
    Identifier,
    /// Bytes.
    Bytes,
    /// Bytes per second.
    BytesPerSecond,
    /// Nanoseconds.
    Nanos,
    /// Microseconds.
    Micros,
    /// Milliseconds.
    Millis,
    /// Seconds.
    Seconds,
    /// A fraction from 0 to 1.
    Share,
    /// Seconds since the Unix epoch; 0 for never.
    Moment,
}

/// What a statistic is to Prometheus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Export {
    /// Nothing by itself.
    None,
    /// A metric that goes up and down.
    Gauge(&'static str),
    /// A metric that only grows while the process runs.
    Counter(&'static str),
    /// A metric whose samples are the parts of this statistic.
    Summary(&'static str),
    /// This quantile of the enclosing summary.
    Quantile(&'static str),
    /// The sum of the enclosing summary.
    Sum,
    /// The count of the enclosing summary.
    Count,
    /// A label of the statistics beside it, which tells the elements of a list apart.
    Label,
}

/// The label that a statistic gives to its samples, and to those of its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Label {
    /// No label.
    None,
    /// The statistic is a map, and this label holds the key.
    Key(&'static str),
    /// This label and value.
    Fixed(&'static str, &'static str),
}

/// A statistic, or a group, list or map of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Statistic {
    /// The name in JSON and in the terminal.
    pub name: &'static str,
    /// The definition. Its first paragraph is the `HELP` text of the metric.
    pub help: &'static str,
    /// The unit of the number in JSON.
    pub unit: Unit,
    /// The role in Prometheus.
    pub export: Export,
    /// The label in Prometheus.
    pub label: Label,
    /// The name in Redis's `INFO`. In a map, each key is appended to it.
    pub info: Option<&'static str>,
    /// A short name for the head of a column.
    pub heading: Option<&'static str>,
    /// Whether a table keeps the column even if it has only zeros.
    pub is_essential: bool,
    /// Whether JSON has the parts in place of the group.
    pub is_flat: bool,
    /// The statistics of a group, or of each element of a list or map.
    pub parts: &'static [Statistic],
}

impl Unit {
    /// A statistic in this unit that is no metric.
    pub const fn plain(self) -> Statistic {
        self.exported(Export::None)
    }

    /// A statistic in this unit that goes up and down.
    pub const fn gauge(self, metric: &'static str) -> Statistic {
        self.exported(Export::Gauge(metric))
    }

    /// A statistic in this unit that only grows.
    pub const fn counter(self, metric: &'static str) -> Statistic {
        self.exported(Export::Counter(metric))
    }

    /// A statistic in this unit that is a field of `INFO`, and no metric.
    pub const fn info(self, name: &'static str) -> Statistic {
        self.plain().info(name)
    }

    /// A statistic in this unit with any role.
    pub const fn exported(self, export: Export) -> Statistic {
        Statistic {
            name: "",
            help: "",
            unit: self,
            export,
            label: Label::None,
            info: None,
            heading: None,
            is_essential: false,
            is_flat: false,
            parts: &[],
        }
    }
}

impl Statistic {
    /// A statistic that has only parts, or text.
    pub const GROUP: Self = Unit::Count.plain();

    /// A group whose field is `#[serde(flatten)]`.
    pub const FLAT: Self = Self { is_flat: true, ..Self::GROUP };

    /// Sets the name and the help.
    #[must_use]
    pub const fn named(self, name: &'static str, help: &'static str) -> Self {
        Self { name, help, ..self }
    }

    /// Sets the parts.
    #[must_use]
    pub const fn of(self, parts: &'static [Self]) -> Self {
        Self { parts, ..self }
    }

    /// Makes the statistic a map, whose key is the label `key`.
    #[must_use]
    pub const fn by(self, key: &'static str) -> Self {
        Self { label: Label::Key(key), ..self }
    }

    /// Adds a constant label.
    #[must_use]
    pub const fn labelled(self, label: &'static str, value: &'static str) -> Self {
        Self { label: Label::Fixed(label, value), ..self }
    }

    /// Shows the statistic in `INFO`.
    #[must_use]
    pub const fn info(self, name: &'static str) -> Self {
        Self { info: Some(name), ..self }
    }

    /// Sets the head of the statistic's column.
    #[must_use]
    pub const fn heading(self, heading: &'static str) -> Self {
        Self { heading: Some(heading), ..self }
    }

    /// Keeps the statistic's column even if it has only zeros.
    #[must_use]
    pub const fn essential(self) -> Self {
        Self { is_essential: true, ..self }
    }

    /// The part with this name. One that is not declared, as from a newer process, is a plain count.
    pub fn part(&self, name: &str) -> &'static Self {
        self.parts.iter().find(|part| part.name == name).unwrap_or(&Self::GROUP)
    }
}
