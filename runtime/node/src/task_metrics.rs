//! Provides the metrics of the watchdog, which servers and slaves share.

use dkc_cluster::metrics;
use dkc_platform::watchdog;

use crate::prometheus::Text;

/// Adds the stalls that tasks have caused, and each task's processor time if the process counts it.
pub fn write(text: &mut Text) {
    for (task, held) in watchdog::stalls() {
        text.gauge(&metrics::TASK_STALLS, &format!("{{task=\"{task}\"}}"), held.as_secs_f64());
    }
    for task in watchdog::task_times() {
        let labels = format!("{{task=\"{}\",id=\"{}\"}}", task.name, task.id);
        text.gauge(&metrics::TASK_TIME, &labels, task.used.as_secs_f64());
    }
}
