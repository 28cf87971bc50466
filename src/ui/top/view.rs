//! Holds the navigation state of `top`, such as the current pane and row, and updates it on key presses. It
//! does not access the terminal.

use std::time::Duration;

use dkc_inventory::live::{ClusterMonitor, Dashboard, ServerLine, SlaveLine, TabletLine};

/// Bounds of the refresh interval.
pub(crate) const INTERVAL_MIN: Duration = Duration::from_millis(500);
pub(crate) const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// An input event, translated from a key press or a resize.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    Up,
    Down,
    NextPane,
    PreviousPane,
    Open,
    Back,
    Pause,
    Slower,
    Faster,
    Help,
    Day,
    Activity,
    /// The size of the terminal has changed.
    Redraw,
    Quit,
    Interrupt,
}

/// The list that is shown in the middle of the screen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pane {
    #[default]
    Servers,
    Tablets,
    Slaves,
    Events,
}

pub(crate) const PANES: [Pane; 4] = [Pane::Servers, Pane::Tablets, Pane::Slaves, Pane::Events];

/// The server, tablet or slave whose details are shown.
pub enum Subject<'a> {
    Server(&'a ServerLine),
    Tablet(&'a TabletLine),
    Slave(&'a SlaveLine),
}

/// The navigation state of `top`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    pub pane: Pane,
    pub row: usize,
    is_open: bool,
    pub is_help: bool,
    /// Whether the last day's history fills the screen. `row` is then the first visible line.
    pub is_past: bool,
    /// Whether the slow commands, hot keys, big keys and busy clients fill the screen.
    pub is_activity: bool,
    pub is_paused: bool,
    pub interval: Duration,
}

impl View {
    pub fn new(interval: Duration) -> View {
        View { interval: interval.clamp(INTERVAL_MIN, INTERVAL_MAX), ..View::default() }
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Applies a key press. The caller must handle `Quit` and `Interrupt`.
    pub fn press(&mut self, key: Key, live: &ClusterMonitor) {
        if std::mem::take(&mut self.is_help) {
            return;
        }
        let last_row = self.rows(live).saturating_sub(1);
        match key {
            Key::Up => self.row = self.row.min(last_row).saturating_sub(1),
            Key::Down => self.row = (self.row + 1).min(last_row),
            Key::NextPane => self.cycle_pane(1),
            Key::PreviousPane => self.cycle_pane(PANES.len() - 1),
            Key::Open => self.is_open = self.pane != Pane::Events && self.rows(live) > 0,
            Key::Day => (self.is_past, self.row) = (!self.is_past, 0),
            Key::Back if self.is_past => (self.is_past, self.row) = (false, 0),
            Key::Activity => self.is_activity = !self.is_activity,
            Key::Back if self.is_activity => self.is_activity = false,
            Key::Back => self.is_open = false,
            Key::Pause => self.is_paused = !self.is_paused,
            Key::Slower => self.interval = (self.interval * 2).min(INTERVAL_MAX),
            Key::Faster => self.interval = (self.interval / 2).max(INTERVAL_MIN),
            Key::Help => self.is_help = true,
            Key::Redraw | Key::Quit | Key::Interrupt => {}
        }
    }

    fn cycle_pane(&mut self, steps: usize) {
        let now = PANES.iter().position(|pane| *pane == self.pane).unwrap_or(0);
        self.pane = PANES[(now + steps) % PANES.len()];
        (self.row, self.is_open) = (0, false);
    }

    fn rows(&self, live: &ClusterMonitor) -> usize {
        if let Some(past) = live.past.as_ref().filter(|_| self.is_past) {
            return crate::ui::past::lines(past).len();
        }
        let count = |dashboard: &Dashboard| match self.pane {
            Pane::Servers => dashboard.servers.len(),
            Pane::Tablets => dashboard.tablets.len(),
            Pane::Slaves => dashboard.slaves.len(),
            Pane::Events => live.events.len(),
        };
        live.picture.as_ref().map_or(0, count)
    }

    /// Returns the selected row. If the list has become shorter than the selection, returns its last row.
    pub fn subject<'a>(&self, dashboard: &'a Dashboard) -> Option<Subject<'a>> {
        fn row<T>(all: &[T], row: usize) -> Option<&T> {
            all.get(row.min(all.len().saturating_sub(1)))
        }
        match self.pane {
            Pane::Servers => row(&dashboard.servers, self.row).map(Subject::Server),
            Pane::Tablets => row(&dashboard.tablets, self.row).map(Subject::Tablet),
            Pane::Slaves => row(&dashboard.slaves, self.row).map(Subject::Slave),
            Pane::Events => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view_after(keys: &[Key]) -> View {
        let mut view = View::new(Duration::from_secs(2));
        keys.iter().for_each(|key| view.press(*key, &ClusterMonitor::default()));
        view
    }

    #[test]
    fn panes_cycle_in_both_directions() {
        assert_eq!(view_after(&[Key::NextPane]).pane, Pane::Tablets);
        assert_eq!(view_after(&[Key::PreviousPane]).pane, Pane::Events);
        assert_eq!(view_after(&[Key::NextPane; 4]).pane, Pane::Servers);
    }

    #[test]
    fn the_interval_stays_within_its_bounds() {
        assert_eq!(view_after(&[Key::Slower; 20]).interval, INTERVAL_MAX);
        assert_eq!(view_after(&[Key::Faster; 20]).interval, INTERVAL_MIN);
        assert_eq!(View::new(Duration::from_millis(1)).interval, INTERVAL_MIN);
    }

    #[test]
    fn any_key_ends_the_help_and_does_nothing_else() {
        let view = view_after(&[Key::Help, Key::NextPane]);
        assert_eq!(view, View::new(Duration::from_secs(2)));
        assert!(view_after(&[Key::Help]).is_help);
    }

    #[test]
    fn the_open_key_does_nothing_in_an_empty_list() {
        assert!(!view_after(&[Key::Open]).is_open());
        assert_eq!(view_after(&[Key::Down, Key::Down]).row, 0);
    }
}
