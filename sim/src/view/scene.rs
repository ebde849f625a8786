//! The data that the drawing code needs, computed once: the lane positions, the faults, roles and
//! messages, and the time axis.

use std::collections::BTreeMap;
use std::time::Duration;

use super::axis::{Axis, Scale};
use super::cone::{self, Cone, Subject};
use super::notes::{self, Note};
use super::roles::{self, RolePeriod};
use super::spans::{self, FaultSpan};
use super::wire::{self, Flight};
use crate::history::Operation;
use crate::trace::{Actor, EventKind};
use crate::world::Report;

/// The period before a violation that is drawn in full detail.
const DETAIL_WINDOW: Duration = Duration::from_secs(3);
/// The last part of the detail window, which is drawn at a larger scale.
const FINE_WINDOW: Duration = Duration::from_millis(500);
/// The interval between evenly spaced knots in a passing run. These knots are added only while
/// clients are active.
const KNOT_INTERVAL: Duration = Duration::from_millis(250);
/// Elements this close to the start or end of a fault are kept when others are omitted.
const NEAR_FAULT: Duration = Duration::from_millis(250);
/// The space above time zero, in pixels.
const TOP_MARGIN: f64 = 16.0;
/// The height of one note.
pub(super) const ROW_HEIGHT: f64 = 14.0;
/// The x coordinate of the middle of the first lane.
const FIRST_LANE_X: f64 = 214.0;
const NODE_PITCH: f64 = 164.0;
const CLIENT_PITCH: f64 = 36.0;
const NOTES_WIDTH: f64 = 350.0;
/// The width of a node's log column.
pub(super) const LOG_WIDTH: f64 = 64.0;
const LOG_PITCH: f64 = 82.0;

/// A report with its analysis and layout.
pub(super) struct Scene<'a> {
    pub(super) report: &'a Report,
    pub(super) flights: Vec<Flight<'a>>,
    pub(super) roles: BTreeMap<u64, Vec<RolePeriod>>,
    pub(super) spans: Vec<FaultSpan>,
    pub(super) subject: Option<Subject>,
    pub(super) cone: Cone,
    pub(super) notes: Vec<Note>,
    pub(super) axis: Axis,
    /// The x coordinate of each node's and each client's lane.
    pub(super) lanes: BTreeMap<Actor, f64>,
    pub(super) notes_x: f64,
    pub(super) logs_x: f64,
    pub(super) width: f64,
    pub(super) end: Duration,
}

impl<'a> Scene<'a> {
    pub(super) fn new(report: &'a Report) -> Self {
        let flights = wire::flights(&report.events);
        let roles = roles::roles(report.plan.nodes(), &report.events);
        let spans = spans::spans(&report.plan, &report.events);
        let subject = cone::subject(report);
        let cone = subject
            .as_ref()
            .map_or_else(Cone::default, |subject| cone::cone(report, &flights, subject));
        let (nodes, clients) = (report.plan.nodes(), report.plan.header.clients);
        let mut lanes = BTreeMap::new();
        let mut x = FIRST_LANE_X;
        for id in 1..=nodes {
            lanes.insert(Actor::Node(id), x);
            x += NODE_PITCH;
        }
        x -= NODE_PITCH / 2.0 - 14.0;
        for number in 1..=clients {
            lanes.insert(Actor::Client(number), x);
            x += CLIENT_PITCH;
        }
        let notes_x = x + 8.0;
        let logs_x = notes_x + NOTES_WIDTH;
        let last = report.events.last().map_or(Duration::ZERO, |event| event.at);
        let end = report.simulated.max(last);
        let mut scene = Self {
            report,
            flights,
            roles,
            spans,
            subject,
            cone,
            notes: Vec::new(),
            axis: Axis::new(TOP_MARGIN, &BTreeMap::new(), |_| Scale {
                px_per_sqrt_ms: 1.0,
                max_step: 1.0,
            }),
            lanes,
            notes_x,
            logs_x,
            width: logs_x + LOG_PITCH * nodes as f64 + 8.0,
            end,
        };
        scene.notes = notes::notes(&scene);
        scene.axis = scene.axis();
        scene
    }

    fn axis(&self) -> Axis {
        let mut min_heights: BTreeMap<Duration, f64> = BTreeMap::new();
        for note in &self.notes {
            *min_heights.entry(note.at).or_default() += ROW_HEIGHT;
        }
        for span in &self.spans {
            min_heights.entry(span.from).or_default();
            min_heights.extend(
                span.to.map(|to| (to, 0.0)).filter(|(to, _)| !min_heights.contains_key(to)),
            );
        }
        for operation in &self.report.operations {
            for at in std::iter::once(operation.invoked).chain(operation.returned) {
                if self.is_in_window(at) {
                    min_heights.entry(at).or_default();
                }
            }
        }
        if self.subject.is_none() {
            let mut last = Duration::ZERO;
            for at in self.report.operations.iter().map(|operation| operation.invoked) {
                if at >= last + KNOT_INTERVAL {
                    min_heights.entry(at).or_default();
                    last = at;
                }
            }
        }
        min_heights.entry(self.end).or_default();
        let (fine, detail) = (
            Scale { px_per_sqrt_ms: 2.8, max_step: 44.0 },
            Scale { px_per_sqrt_ms: 0.7, max_step: 40.0 },
        );
        let coarse = Scale { px_per_sqrt_ms: 1.2, max_step: 34.0 };
        let whole = Scale { px_per_sqrt_ms: 2.2, max_step: 96.0 };
        Axis::new(TOP_MARGIN, &min_heights, |at| match self.subject {
            None => whole,
            Some(_) if self.is_in_fine_window(at) => fine,
            Some(_) if self.is_in_window(at) => detail,
            Some(_) => coarse,
        })
    }

    /// Returns whether `at` is within `DETAIL_WINDOW` before the violation.
    pub(super) fn is_in_window(&self, at: Duration) -> bool {
        let subject = self.subject.as_ref();
        subject.is_some_and(|subject| at <= subject.at && at + DETAIL_WINDOW >= subject.at)
    }

    /// Returns whether `at` is within `FINE_WINDOW` before the violation.
    pub(super) fn is_in_fine_window(&self, at: Duration) -> bool {
        let subject = self.subject.as_ref();
        self.is_in_window(at) && subject.is_some_and(|subject| at + FINE_WINDOW >= subject.at)
    }

    /// Returns whether `at` is shortly before the violation or, in a passing run, near the start or
    /// end of a fault.
    pub(super) fn is_near(&self, at: Duration) -> bool {
        let close = |moment: Duration| at.abs_diff(moment) <= NEAR_FAULT;
        self.is_in_window(at)
            || self.subject.is_none()
                && self.spans.iter().any(|span| close(span.from) || span.to.is_some_and(close))
    }

    /// Returns the CSS class suffix that highlights an element inside the cone or fades one outside
    /// it.
    pub(super) fn emphasis_class(&self, is_in_cone: bool) -> &'static str {
        match (&self.subject, is_in_cone) {
            (None, _) => "",
            (Some(_), true) => " cone",
            (Some(_), false) => " faint",
        }
    }

    pub(super) fn x(&self, actor: Actor) -> Option<f64> {
        self.lanes.get(&actor).copied()
    }

    pub(super) fn y(&self, at: Duration) -> f64 {
        self.axis.y(at)
    }

    /// Returns the height of the drawing, including the last note.
    pub(super) fn height(&self) -> f64 {
        let last = notes::y_positions(self).last().copied().unwrap_or(0.0);
        self.axis.bottom().max(last) + 24.0
    }

    pub(super) fn log_x(&self, node: u64) -> f64 {
        self.logs_x + LOG_PITCH * (node as f64 - 1.0)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = u64> + use<> {
        1..=self.report.plan.nodes()
    }

    /// Returns the operations of a client, with their indexes in the report.
    pub(super) fn operations(&self, client: u64) -> Vec<(usize, &'a Operation)> {
        let name = format!("c{client}");
        let all = self.report.operations.iter().enumerate();
        all.filter(|(_, operation)| operation.client == name).collect()
    }

    /// Returns whether the run recorded any Raft messages.
    pub(super) fn has_messages(&self) -> bool {
        self.report.events.iter().any(|event| matches!(event.kind, EventKind::Sent(_)))
    }
}
