//! Checks the reads of one list, and derives the dependencies between the transactions that use it.

use std::collections::BTreeMap;

use super::graph::{Dependency, Graph};
use super::{Anomaly, AnomalyKind, Status, Step};

#[derive(Clone, Copy)]
pub(crate) struct StepId {
    pub transaction: usize,
    pub position: usize,
}

/// The steps of all transactions on one key.
pub(crate) struct List<'a> {
    key: u32,
    appends: BTreeMap<u64, (StepId, Status)>,
    reads: Vec<(StepId, &'a [u64])>,
}

impl<'a> List<'a> {
    pub(crate) fn new(key: u32) -> List<'a> {
        List { key, appends: BTreeMap::new(), reads: Vec::new() }
    }

    pub(crate) fn record(&mut self, id: StepId, step: &'a Step, status: Status) {
        match step {
            Step::Append { key, value } => {
                let earlier = self.appends.insert(*value, (id, status));
                assert!(earlier.is_none(), "the history appends {value} to key {key} twice");
            }
            Step::Read { values, .. } if status == Status::Committed => self.reads.push((id, values)),
            Step::Read { .. } => {}
        }
    }

    pub(crate) fn add_dependencies(&self, graph: &mut Graph) -> Result<(), Anomaly> {
        let Some(&(reader, longest)) = self.reads.iter().max_by_key(|(_, values)| values.len()) else {
            return Ok(());
        };
        let unread = self.check_values(reader.transaction, longest)?;
        self.check_prefixes(reader.transaction, longest)?;
        let key = self.key;
        let append = |value: u64| self.appends[&value].0;
        for (&value, &next) in longest.iter().zip(longest.iter().skip(1)) {
            order(graph, append(value), append(next), Dependency::WriteWrite { key, value, next })?;
        }
        let mut longest_reads = Vec::new();
        for &(read, values) in &self.reads {
            if let Some(&value) = values.last() {
                order(graph, append(value), read, Dependency::WriteRead { key, value })?;
            }
            match longest.get(values.len()) {
                Some(&value) => order(graph, read, append(value), Dependency::ReadWrite { key, value })?,
                None => longest_reads.push(read),
            }
        }
        self.order_unread(graph, &longest_reads, unread)
    }

    /// Checks that each value of the longest read has an append of its own. Returns the other appends.
    fn check_values(&self, reader: usize, longest: &[u64]) -> Result<Vec<(StepId, u64)>, Anomaly> {
        let mut unread = self.appends.clone();
        for value in longest {
            let (kind, writer, problem) = match (unread.remove(value), self.appends.get(value)) {
                (Some((append, Status::Aborted)), _) => {
                    (AnomalyKind::AbortedRead, append.transaction, "although its append was aborted")
                }
                (Some(_), _) => continue,
                (None, Some((append, _))) => (AnomalyKind::Duplicate, append.transaction, "twice"),
                (None, None) => (AnomalyKind::UnwrittenValue, reader, "although no transaction appended it"),
            };
            let explanation = format!("T{reader} read {value} in key {} {problem}", self.key);
            return Err(Anomaly::new(kind, &[reader, writer], explanation));
        }
        Ok(unread.into_iter().map(|(value, (append, _))| (append, value)).collect())
    }

    fn check_prefixes(&self, reader: usize, longest: &[u64]) -> Result<(), Anomaly> {
        for &(StepId { transaction: other, .. }, values) in &self.reads {
            if let Some(index) = values.iter().zip(longest).position(|(left, right)| left != right) {
                let explanation = format!(
                    "T{other} read {} at index {index} of key {}, but T{reader} read {}",
                    values[index], self.key, longest[index]
                );
                return Err(Anomaly::new(AnomalyKind::DivergentReads, &[reader, other], explanation));
            }
        }
        Ok(())
    }

    /// Orders the longest reads before all appends that no read returned. An edge for each pair would take
    /// quadratic time, so the edges pass through one node.
    fn order_unread(
        &self,
        graph: &mut Graph,
        reads: &[StepId],
        unread: Vec<(StepId, u64)>,
    ) -> Result<(), Anomaly> {
        let missed = |value| Dependency::ReadWrite { key: self.key, value };
        let last_reads: BTreeMap<usize, StepId> =
            reads.iter().map(|read| (read.transaction, *read)).collect();
        // A transaction that both reads and appends would reach itself through a junction. It must follow
        // the other readers and precede the other writers, so it takes the junction's place.
        let mut middle = None;
        for &(append, value) in &unread {
            if let Some(&read) = last_reads.get(&append.transaction) {
                order(graph, read, append, missed(value))?;
                middle = Some((append.transaction, Some(missed(value))));
            }
        }
        let (middle, dependency) = middle.unwrap_or_else(|| (graph.add_junction(), None));
        for reader in last_reads.into_keys().filter(|reader| *reader != middle) {
            graph.add_edge(reader, middle, dependency);
        }
        for (append, value) in unread.into_iter().filter(|(append, _)| append.transaction != middle) {
            graph.add_edge(middle, append.transaction, Some(missed(value)));
        }
        Ok(())
    }
}

/// Requires that the step `first` took effect before `second`.
fn order(graph: &mut Graph, first: StepId, second: StepId, dependency: Dependency) -> Result<(), Anomaly> {
    let transaction = first.transaction;
    if transaction != second.transaction {
        graph.add_edge(transaction, second.transaction, Some(dependency));
    } else if first.position > second.position {
        let [first, second] = [first, second].map(|step| format!("step {}", step.position + 1));
        let explanation =
            format!("the steps of T{transaction} are out of order: {}", dependency.explain(&first, &second));
        return Err(Anomaly::new(AnomalyKind::StepOrder, &[transaction], explanation));
    }
    Ok(())
}
