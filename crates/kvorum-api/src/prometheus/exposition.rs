//! Output in Prometheus' text format.

use std::fmt::Write as _;

use crate::prometheus::{Bounds, Histogram};

/// A page in Prometheus' text format (version 0.0.4).
#[derive(Debug, Default)]
pub struct Exposition(String);

/// A metric family on the page. Its methods add samples.
pub struct Family<'a> {
    page: &'a mut String,
    name: &'static str,
}

impl Exposition {
    /// Creates an empty page with this capacity in bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Exposition(String::with_capacity(bytes))
    }

    /// Returns the text of the page.
    pub fn into_text(self) -> String {
        self.0
    }

    /// Starts a counter: a metric that only increases.
    pub fn counter(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, help, "counter")
    }

    /// Starts a gauge: a metric that can increase and decrease.
    pub fn gauge(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, help, "gauge")
    }

    /// Starts a histogram.
    pub fn histogram(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, help, "histogram")
    }

    fn family(&mut self, name: &'static str, help: &str, kind: &str) -> Family<'_> {
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        Family {
            page: &mut self.0,
            name,
        }
    }
}

impl Family<'_> {
    /// Adds a sample with an integer value.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: u64) {
        self.line("", labels, None, value);
    }

    /// Adds a sample with a floating point value.
    pub fn sample_float(&mut self, labels: &[(&str, &str)], value: f64) {
        self.line("", labels, None, value);
    }

    /// Adds a histogram from the counts per bucket. `bounds` are upper bounds in seconds. `counts` has one more
    /// element, for values above the last bound.
    pub fn buckets(&mut self, labels: &[(&str, &str)], bounds: &[f64], counts: &[u64], sum_seconds: f64) {
        assert_eq!(counts.len(), bounds.len() + 1, "a bucket above the last bound");
        let mut total = 0;
        for (bound, count) in bounds.iter().zip(counts) {
            total += count;
            self.line("_bucket", labels, Some(&bound.to_string()), total);
        }
        total += counts[bounds.len()];
        self.line("_bucket", labels, Some("+Inf"), total);
        self.line("_sum", labels, None, sum_seconds);
        self.line("_count", labels, None, total);
    }

    /// Adds a histogram with these labels, exported with the buckets of `bounds`.
    pub fn histogram(&mut self, labels: &[(&str, &str)], bounds: Bounds, histogram: &Histogram) {
        self.histograms(labels, bounds, std::slice::from_ref(histogram));
    }

    /// Adds the sum of several histograms.
    pub fn histograms(&mut self, labels: &[(&str, &str)], bounds: Bounds, histograms: &[Histogram]) {
        let seconds: Vec<f64> = bounds
            .micros()
            .iter()
            .map(|micros| *micros as f64 / 1e6)
            .collect();
        let mut counts = vec![0; seconds.len() + 1];
        for histogram in histograms {
            for (sum, count) in counts.iter_mut().zip(histogram.counts(bounds)) {
                *sum += count;
            }
        }
        let sum_seconds = histograms.iter().map(Histogram::sum_seconds).sum();
        self.buckets(labels, &seconds, &counts, sum_seconds);
    }

    fn line(
        &mut self,
        suffix: &str,
        labels: &[(&str, &str)],
        le: Option<&str>,
        value: impl std::fmt::Display,
    ) {
        let _ = write!(self.page, "{}{suffix}", self.name);
        let labels = labels.iter().copied().chain(le.map(|le| ("le", le)));
        let mut separator = '{';
        for (label, value) in labels {
            let value = value
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            let _ = write!(self.page, "{separator}{label}=\"{value}\"");
            separator = ',';
        }
        if separator == ',' {
            self.page.push('}');
        }
        let _ = writeln!(self.page, " {value}");
    }
}
