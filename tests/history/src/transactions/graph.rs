//! Holds the dependencies between transactions, and finds and explains a cycle.
//!
//! The first nodes are the transactions, by their index in the history. The others are *junctions*, which
//! order many transactions before many others with few edges. An edge has a [`Dependency`] exactly if it
//! leads to a transaction. Junctions alone form no cycle. No search recurses, because paths can be long.

use std::collections::VecDeque;

use super::{Anomaly, AnomalyKind, Status, Transaction};

/// The reason why one transaction or step must precede another.
#[derive(Clone, Copy)]
pub(crate) enum Dependency {
    WriteWrite { key: u32, value: u64, next: u64 },
    WriteRead { key: u32, value: u64 },
    ReadWrite { key: u32, value: u64 },
    RealTime,
}

impl Dependency {
    pub(crate) fn explain(self, first: &str, second: &str) -> String {
        match self {
            Dependency::WriteWrite { key, value, next } => {
                format!("{first} appended {value} to key {key} before {second} appended {next}")
            }
            Dependency::WriteRead { key, value } => {
                format!("{first} appended {value} to key {key} before {second} read it")
            }
            Dependency::ReadWrite { key, value } => {
                format!("{first} read key {key} before {second} appended {value}")
            }
            Dependency::RealTime => format!("{first} ended before {second} began"),
        }
    }
}

pub(crate) struct Graph {
    /// The outgoing edges of each node.
    edges: Vec<Vec<(usize, Option<Dependency>)>>,
}

impl Graph {
    /// Orders each committed transaction before all that began after its end. Each end is a junction that
    /// leads to the next end.
    pub(crate) fn with_real_time_order(history: &[Transaction]) -> Graph {
        let mut graph = Graph { edges: vec![Vec::new(); history.len()] };
        let mut committed: Vec<usize> =
            (0..history.len()).filter(|&index| history[index].status == Status::Committed).collect();
        committed.sort_by_key(|&index| history[index].end);
        let mut ends: Vec<(u64, usize)> = Vec::new();
        for index in committed {
            let junction = graph.add_junction();
            graph.add_edge(index, junction, None);
            if let Some(&(_, previous)) = ends.last() {
                graph.add_edge(previous, junction, None);
            }
            ends.push((history[index].end, junction));
        }
        for (index, transaction) in history.iter().enumerate() {
            let earlier = ends.partition_point(|(end, _)| *end < transaction.begin);
            if let Some(&(_, junction)) = ends[..earlier].last() {
                graph.add_edge(junction, index, Some(Dependency::RealTime));
            }
        }
        graph
    }

    pub(crate) fn add_junction(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    pub(crate) fn add_edge(&mut self, from: usize, to: usize, dependency: Option<Dependency>) {
        self.edges[from].push((to, dependency));
    }

    pub(crate) fn check_acyclic(&self) -> Result<(), Anomaly> {
        let Some(mut from) = self.transaction_in_cycle() else { return Ok(()) };
        let (mut transactions, mut reasons) = (Vec::new(), Vec::new());
        for (to, dependency) in self.shortest_cycle(from) {
            reasons.push(dependency.explain(&format!("T{from}"), &format!("T{to}")));
            transactions.push(to);
            from = to;
        }
        let explanation = format!("no serial order exists: {}", reasons.join(", and "));
        Err(Anomaly::new(AnomalyKind::Cycle, &transactions, explanation))
    }

    /// Searches depth first for an edge that leads back into the current path.
    fn transaction_in_cycle(&self) -> Option<usize> {
        let mut unvisited: Vec<_> = self.edges.iter().map(|edges| edges.iter()).collect();
        let mut is_on_path = vec![false; self.edges.len()];
        let mut path = Vec::new();
        for root in 0..self.edges.len() {
            path.push(root);
            while let Some(&node) = path.last() {
                is_on_path[node] = true;
                match unvisited[node].next() {
                    // Junctions have the highest numbers, so the lowest node of the cycle is a transaction.
                    Some(&(to, _)) if is_on_path[to] => {
                        return path.into_iter().skip_while(|node| *node != to).min();
                    }
                    Some(&(to, _)) => path.push(to),
                    None => {
                        is_on_path[node] = false;
                        path.pop();
                    }
                }
            }
        }
        None
    }

    /// Returns the cycle through `start` that has the fewest transactions, with `start` last. Each comes with
    /// its dependency on the previous one.
    fn shortest_cycle(&self, start: usize) -> Vec<(usize, Dependency)> {
        let mut reached_by = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for &(to, dependency) in &self.edges[node] {
                if reached_by[to].is_none() {
                    reached_by[to] = Some((node, dependency));
                    // A junction adds nothing to the length of a path.
                    if dependency.is_some() { queue.push_back(to) } else { queue.push_front(to) }
                }
            }
        }
        let (mut cycle, mut node) = (Vec::new(), start);
        while let Some((previous, dependency)) = reached_by[node].take() {
            cycle.extend(dependency.map(|dependency| (node, dependency)));
            node = previous;
        }
        cycle.reverse();
        cycle
    }
}
