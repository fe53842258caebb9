//! A session's outgoing queues: ordered replies and events, a bounded lane per subscription, and
//! the latest state of each clock and producer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use nervix_wire::types::{
    DomainClockAttachmentEndReason, DomainClockAttachmentEnded, DomainClockObservation,
    DomainClockObserved, DomainClockTicked, ProducerAdmission, ProducerAdmissionChanged,
    ProducerEndReason, ProducerEnded, RowsSkippedCause, ServerBody, SubscriptionDeliveryLost,
    SubscriptionEndReason, SubscriptionEnded, SubscriptionHandle, SubscriptionRowsSkipped,
};
use nervix_wire::Dialect;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::graph::DeliveryMode;
use crate::transport::compat;

/// The capacity of a subscription's lane.
pub(crate) const LANE_FRAMES: usize = 16;
/// Reading from a session pauses at this many unsent replies.
const MAX_QUEUED_REPLIES: usize = 256;

/// An outgoing frame.
#[derive(Debug, Clone)]
pub(crate) struct OutFrame {
    pub kind: &'static str,
    pub bytes: Bytes,
    /// The lane to open once this frame is written.
    pub opens: Option<LaneId>,
}

/// A lane that a reply opens. Its events must not overtake the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LaneId {
    /// A subscription's generation.
    Subscription(u64),
    /// A domain's clock.
    Clock(String),
    Producer(u64),
}

/// How the node ends a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finish {
    Status { code: u16, message: String },
    Reset(u32),
    GoAway(u32),
    Close { abort: bool },
}

impl Finish {
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Status { code, message } if message.is_empty() => format!("status {code}"),
            Self::Status { code, message } => format!("status {code}: {message}"),
            Self::Reset(code) => format!("reset {code}"),
            Self::GoAway(code) => format!("goaway {code}"),
            Self::Close { abort: false } => "connection closed".to_owned(),
            Self::Close { abort: true } => "connection aborted".to_owned(),
        }
    }
}

/// The writer's next action.
#[derive(Debug)]
pub(crate) enum Next {
    Frame(OutFrame),
    Finish(Finish),
    /// The session has ended.
    Closed,
}

#[derive(Debug)]
enum LaneItem {
    Rows(Bytes),
    Lost(u64),
    Skipped {
        cause: RowsSkippedCause,
        rows: u64,
        message: String,
    },
    Ended {
        reason: SubscriptionEndReason,
        message: String,
    },
}

#[derive(Debug)]
struct Lane {
    handle: SubscriptionHandle,
    flowing: bool,
    items: VecDeque<LaneItem>,
    frames: usize,
    ended: bool,
}

/// A clock's latest unsent state and tick, which are sent in that order.
#[derive(Debug, Default)]
struct ClockLane {
    flowing: bool,
    state: Option<DomainClockObservation>,
    tick: Option<DomainClockTicked>,
    ended: Option<DomainClockAttachmentEndReason>,
}

/// A producer's unsent events. Its outcomes are replies, so they are sent first.
#[derive(Debug, Default)]
struct ProducerLane {
    flowing: bool,
    admission: Option<ProducerAdmission>,
    ended: Option<(ProducerEndReason, String)>,
}

/// Frames that are repeated at full speed whenever the outbox is otherwise empty.
#[derive(Debug)]
pub(crate) struct Flood {
    pub frames: Vec<OutFrame>,
    /// The last tick sent. Each round starts with the next one.
    pub tick: Option<DomainClockTicked>,
    /// The remaining rounds, or `None` for no limit.
    pub rounds: Option<u64>,
    /// The send count of each frame, followed by that of the tick.
    pub sent: Vec<u64>,
    next: usize,
}

impl Flood {
    pub(crate) fn new(
        frames: Vec<OutFrame>,
        tick: Option<DomainClockTicked>,
        rounds: Option<u64>,
    ) -> Self {
        Self {
            sent: vec![0; frames.len().saturating_add(1)],
            next: frames.len(),
            frames,
            tick,
            rounds,
        }
    }

    fn take(&mut self, dialect: &Dialect) -> Option<OutFrame> {
        loop {
            if self.next >= self.frames.len() {
                if self.rounds == Some(0) || (self.frames.is_empty() && self.tick.is_none()) {
                    return None;
                }
                self.rounds = self.rounds.map(|rounds| rounds.saturating_sub(1));
                self.next = 0;
                if let Some(tick) = &mut self.tick {
                    tick.tick_id = tick.tick_id.saturating_add(1);
                    let frame = encode_frame(ServerBody::DomainClockTicked(tick.clone()), dialect);
                    self.count(self.frames.len());
                    return Some(frame);
                }
            }
            if let Some(frame) = self.frames.get(self.next).cloned() {
                self.count(self.next);
                self.next += 1;
                return Some(frame);
            }
        }
    }

    fn count(&mut self, index: usize) {
        if let Some(sent) = self.sent.get_mut(index) {
            *sent = sent.saturating_add(1);
        }
    }
}

#[derive(Debug, Default)]
struct State {
    replies: VecDeque<OutFrame>,
    clocks: BTreeMap<String, ClockLane>,
    producers: BTreeMap<u64, ProducerLane>,
    lanes: BTreeMap<u64, Lane>,
    served_last: u64,
    flood: Option<Flood>,
    finish: Option<(Finish, bool)>,
    closed: bool,
}

impl State {
    fn clear_lanes(&mut self) {
        self.clocks.clear();
        self.producers.clear();
        self.lanes.clear();
        self.flood = None;
    }

    /// Takes the next event from an open clock lane: state changes before ticks.
    fn take_clock(&mut self) -> Option<ServerBody> {
        let (domain, lane) = self.clocks.iter_mut().find(|(_, lane)| {
            lane.flowing && (lane.state.is_some() || lane.tick.is_some() || lane.ended.is_some())
        })?;
        let domain = domain.clone();
        let body = if let Some(clock) = lane.state.take() {
            ServerBody::DomainClockObserved(DomainClockObserved { domain, clock })
        } else if let Some(tick) = lane.tick.take() {
            ServerBody::DomainClockTicked(tick)
        } else {
            let reason = lane.ended.take()?;
            self.clocks.remove(&domain);
            ServerBody::DomainClockAttachmentEnded(DomainClockAttachmentEnded { domain, reason })
        };
        Some(body)
    }

    fn take_producer(&mut self) -> Option<ServerBody> {
        let (producer, lane) = self
            .producers
            .iter_mut()
            .find(|(_, lane)| lane.flowing && (lane.admission.is_some() || lane.ended.is_some()))?;
        let producer = *producer;
        let body = if let Some(admission) = lane.admission.take() {
            ServerBody::ProducerAdmissionChanged(ProducerAdmissionChanged {
                producer,
                admission,
            })
        } else {
            let (reason, message) = lane.ended.take()?;
            self.producers.remove(&producer);
            ServerBody::ProducerEnded(ProducerEnded {
                producer,
                reason,
                message,
            })
        };
        Some(body)
    }
}

/// The result of queueing a frame of rows.
#[derive(Debug, PartialEq, Eq)]
enum Push {
    Done,
    Full,
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub dialect: Dialect,
    state: Mutex<State>,
    writer: Notify,
    room: Notify,
    ended: Notify,
}

impl Outbox {
    pub(crate) fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            ..Self::default()
        }
    }

    /// Encodes a message in the session's dialect.
    pub(crate) fn frame(&self, body: ServerBody) -> OutFrame {
        encode_frame(body, &self.dialect)
    }

    pub(crate) fn send_message(&self, body: ServerBody) {
        self.send(self.frame(body));
    }

    pub(crate) fn send(&self, frame: OutFrame) {
        let mut state = self.state.lock();
        if state.closed || state.finish.is_some() {
            return;
        }
        state.replies.push_back(frame);
        drop(state);
        self.writer.notify_one();
    }

    /// Starts or stops flooding. Returns the previous flood's `Flood::sent`.
    pub(crate) fn flood(&self, flood: Option<Flood>) -> Option<Vec<u64>> {
        let mut state = self.state.lock();
        if state.closed || state.finish.is_some() {
            return None;
        }
        let before = std::mem::replace(&mut state.flood, flood);
        drop(state);
        self.writer.notify_one();
        before.map(|flood| flood.sent)
    }

    /// Creates a subscription lane, paused until the subscribe reply is written.
    pub(crate) fn open_lane(&self, handle: SubscriptionHandle) {
        self.state.lock().lanes.insert(
            handle.generation,
            Lane {
                handle,
                flowing: false,
                items: VecDeque::new(),
                frames: 0,
                ended: false,
            },
        );
    }

    /// Creates a clock lane, paused until the attach reply is written.
    pub(crate) fn open_clock(&self, domain: &str) {
        let lane = ClockLane::default();
        self.state.lock().clocks.insert(domain.to_owned(), lane);
    }

    /// Drops a clock lane and its unsent events.
    pub(crate) fn close_clock(&self, domain: &str) {
        self.state.lock().clocks.remove(domain);
    }

    /// Queues a new clock state, superseding any unsent state and tick.
    pub(crate) fn clock_changed(&self, domain: &str, clock: DomainClockObservation) {
        self.with_clock(domain, |lane| {
            lane.state = Some(clock);
            lane.tick = None;
        });
    }

    pub(crate) fn clock_ticked(&self, tick: DomainClockTicked) {
        let domain = tick.domain.clone();
        self.with_clock(&domain, |lane| lane.tick = Some(tick));
    }

    /// Queues a clock's final event.
    pub(crate) fn clock_ended(&self, domain: &str, reason: DomainClockAttachmentEndReason) {
        self.with_clock(domain, |lane| {
            lane.state = None;
            lane.tick = None;
            lane.ended = Some(reason);
        });
    }

    fn with_clock(&self, domain: &str, change: impl FnOnce(&mut ClockLane)) {
        if let Some(lane) = self
            .state
            .lock()
            .clocks
            .get_mut(domain)
            .filter(|lane| lane.ended.is_none())
        {
            change(lane);
        }
        self.writer.notify_one();
    }

    /// Creates a producer lane, paused until the open reply is written.
    pub(crate) fn open_producer(&self, producer: u64) {
        let lane = ProducerLane::default();
        self.state.lock().producers.insert(producer, lane);
    }

    /// Drops a producer lane and its unsent events.
    pub(crate) fn close_producer(&self, producer: u64) {
        self.state.lock().producers.remove(&producer);
    }

    pub(crate) fn admission_changed(&self, producer: u64, admission: ProducerAdmission) {
        if let Some(lane) = self.state.lock().producers.get_mut(&producer) {
            lane.admission = Some(admission);
        }
        self.writer.notify_one();
    }

    /// Queues a producer's final event. Its outcomes must already have been passed to `send`.
    pub(crate) fn producer_ended(&self, producer: u64, reason: ProducerEndReason, message: String) {
        if let Some(lane) = self.state.lock().producers.get_mut(&producer) {
            lane.admission = None;
            lane.ended = Some((reason, message));
        }
        self.writer.notify_one();
    }

    pub(crate) fn resume_lane(&self, opened: &LaneId) {
        let mut state = self.state.lock();
        let flowing = match opened {
            LaneId::Subscription(generation) => state
                .lanes
                .get_mut(generation)
                .map(|lane| &mut lane.flowing),
            LaneId::Clock(domain) => state.clocks.get_mut(domain).map(|lane| &mut lane.flowing),
            LaneId::Producer(producer) => state
                .producers
                .get_mut(producer)
                .map(|lane| &mut lane.flowing),
        };
        if let Some(flowing) = flowing {
            *flowing = true;
        }
        drop(state);
        self.writer.notify_one();
    }

    /// Drops a lane and its frames, and wakes blocked publishers.
    pub(crate) fn close_lane(&self, generation: u64) {
        self.state.lock().lanes.remove(&generation);
        self.room.notify_waiters();
    }

    /// Queues a subscription's final frame. The lane accepts no more rows.
    pub(crate) fn end_lane(&self, generation: u64, reason: SubscriptionEndReason, message: String) {
        if let Some(lane) = self.state.lock().lanes.get_mut(&generation) {
            lane.ended = true;
            lane.items.push_back(LaneItem::Ended { reason, message });
        }
        self.writer.notify_one();
        self.room.notify_waiters();
    }

    fn try_rows(&self, generation: u64, frame: &Bytes, drops: Option<u64>) -> Push {
        let mut state = self.state.lock();
        let Some(lane) = state.lanes.get_mut(&generation).filter(|lane| !lane.ended) else {
            return Push::Done;
        };
        if lane.frames < LANE_FRAMES {
            lane.frames += 1;
            lane.items.push_back(LaneItem::Rows(frame.clone()));
        } else if let Some(rows) = drops {
            match lane.items.back_mut() {
                Some(LaneItem::Lost(lost)) => *lost = lost.saturating_add(rows),
                _ => lane.items.push_back(LaneItem::Lost(rows)),
            }
        } else {
            return Push::Full;
        }
        drop(state);
        self.writer.notify_one();
        Push::Done
    }

    /// Queues rows without waiting. Returns false if a BLOCKING lane is full.
    pub(crate) fn offer(
        &self,
        generation: u64,
        mode: DeliveryMode,
        frame: &Bytes,
        rows: u64,
    ) -> bool {
        let drops = match mode {
            DeliveryMode::Blocking => None,
            DeliveryMode::Dropping => Some(rows),
        };
        self.try_rows(generation, frame, drops) == Push::Done
    }

    /// Queues rows. On a full lane, BLOCKING calls `waiting` once and waits, while DROPPING counts
    /// them as lost. Rows for an ended subscription are discarded.
    pub(crate) async fn deliver<Guard>(
        &self,
        generation: u64,
        mode: DeliveryMode,
        frame: Bytes,
        rows: u64,
        waiting: impl FnOnce() -> Guard,
    ) {
        let drops = match mode {
            DeliveryMode::Blocking => None,
            DeliveryMode::Dropping => Some(rows),
        };
        if self.try_rows(generation, &frame, drops) == Push::Done {
            return;
        }
        let _guard = waiting();
        loop {
            let room = self.room.notified();
            tokio::pin!(room);
            room.as_mut().enable();
            if self.try_rows(generation, &frame, drops) == Push::Done {
                return;
            }
            room.await;
        }
    }

    pub(crate) fn report_skipped(
        &self,
        generation: u64,
        cause: RowsSkippedCause,
        rows: u64,
        message: String,
    ) {
        let mut state = self.state.lock();
        let Some(lane) = state.lanes.get_mut(&generation).filter(|lane| !lane.ended) else {
            return;
        };
        // Merge trailing reports, so that they stay bounded with a slow reader.
        for item in lane.items.iter_mut().rev() {
            match item {
                LaneItem::Rows(_) => break,
                LaneItem::Skipped {
                    cause: same,
                    rows: total,
                    ..
                } if *same == cause => {
                    *total = total.saturating_add(rows);
                    return;
                }
                _ => {}
            }
        }
        lane.items.push_back(LaneItem::Skipped {
            cause,
            rows,
            message,
        });
        drop(state);
        self.writer.notify_one();
    }

    /// Ends the session, after the queued replies if `drain` is set.
    pub(crate) fn finish(&self, finish: Finish, drain: bool) {
        let mut state = self.state.lock();
        if state.closed
            || matches!(state.finish, Some((_, false)))
            || (state.finish.is_some() && drain)
        {
            return;
        }
        if !drain {
            state.replies.clear();
        }
        state.clear_lanes();
        state.finish = Some((finish, drain));
        drop(state);
        self.writer.notify_one();
        self.room.notify_waiters();
        self.ended.notify_waiters();
    }

    /// Returns how the session will end, if the node is ending it.
    pub(crate) fn pending_finish(&self) -> Option<Finish> {
        self.state
            .lock()
            .finish
            .as_ref()
            .map(|(finish, _)| finish.clone())
    }

    /// Closes the outbox after the client disconnects or the writer exits.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.replies.clear();
        state.clear_lanes();
        drop(state);
        self.writer.notify_one();
        self.room.notify_waiters();
        self.ended.notify_waiters();
    }

    /// Waits until the current write must be abandoned.
    pub(crate) async fn wait_abandoned(&self) {
        self.until_ended(|state| state.closed || matches!(state.finish, Some((_, false))))
            .await;
    }

    /// Waits until nothing more can be sent.
    pub(crate) async fn wait_closed(&self) {
        self.until_ended(|state| state.closed).await;
    }

    /// Waits until the writer has carried out `finish`.
    pub(crate) async fn wait_finished(&self) {
        self.until_ended(|state| state.closed && state.finish.is_some())
            .await;
    }

    /// Whether the session is ending, so that further requests are ignored.
    pub(crate) fn is_ending(&self) -> bool {
        let state = self.state.lock();
        state.closed || state.finish.is_some()
    }

    async fn until_ended(&self, predicate: impl Fn(&State) -> bool) {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if predicate(&self.state.lock()) {
                return;
            }
            ended.await;
        }
    }

    /// Waits until the reply queue is short enough to resume reading.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let room = self.room.notified();
            tokio::pin!(room);
            room.as_mut().enable();
            {
                let state = self.state.lock();
                if state.closed
                    || state.finish.is_some()
                    || state.replies.len() < MAX_QUEUED_REPLIES
                {
                    return;
                }
            }
            room.await;
        }
    }

    pub(crate) async fn next(&self) -> Next {
        loop {
            if let Some(next) = self.take() {
                return next;
            }
            self.writer.notified().await;
        }
    }

    fn take(&self) -> Option<Next> {
        let mut state = self.state.lock();
        if state.closed {
            return Some(Next::Closed);
        }
        if let Some(frame) = state.replies.pop_front() {
            drop(state);
            self.room.notify_waiters();
            return Some(Next::Frame(frame));
        }
        if let Some((finish, _)) = &state.finish {
            return Some(Next::Finish(finish.clone()));
        }
        if let Some(event) = state.take_producer().or_else(|| state.take_clock()) {
            return Some(Next::Frame(self.frame(event)));
        }
        let after = state.served_last;
        let waiting = state
            .lanes
            .range(after.saturating_add(1)..)
            .chain(state.lanes.range(..=after))
            .find(|(_, lane)| lane.flowing && !lane.items.is_empty())
            .map(|(generation, _)| *generation);
        let Some(generation) = waiting else {
            return state.flood.as_mut()?.take(&self.dialect).map(Next::Frame);
        };
        state.served_last = generation;
        let lane = state.lanes.get_mut(&generation)?;
        let item = lane.items.pop_front()?;
        let handle = lane.handle.clone();
        let frame = match item {
            LaneItem::Rows(bytes) => {
                lane.frames = lane.frames.saturating_sub(1);
                OutFrame {
                    kind: "SubscriptionRows",
                    bytes,
                    opens: None,
                }
            }
            LaneItem::Lost(dropped_rows) => self.frame(ServerBody::SubscriptionDeliveryLost(
                SubscriptionDeliveryLost {
                    subscription: handle,
                    dropped_rows,
                },
            )),
            LaneItem::Skipped {
                cause,
                rows,
                message,
            } => self.frame(ServerBody::SubscriptionRowsSkipped(
                SubscriptionRowsSkipped {
                    subscription: handle,
                    cause,
                    skipped_rows: rows,
                    message,
                },
            )),
            LaneItem::Ended { reason, message } => {
                state.lanes.remove(&generation);
                self.frame(ServerBody::SubscriptionEnded(SubscriptionEnded {
                    subscription: handle,
                    reason,
                    message,
                }))
            }
        };
        drop(state);
        self.room.notify_waiters();
        Some(Next::Frame(frame))
    }
}

/// Encodes a message that is known to fit one frame.
fn encode_frame(body: ServerBody, dialect: &Dialect) -> OutFrame {
    let kind = crate::transport::frame_names::body_kind(&body);
    let message = compat::downgrade_message(body, dialect);
    let bytes = nervix_wire::encode_server_in(&message, dialect).unwrap_or_default();
    OutFrame {
        kind,
        bytes: Bytes::from(bytes),
        opens: None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;
    use nervix_wire::types::DomainClockObservedState;

    fn clock(generation: u64) -> DomainClockObservation {
        DomainClockObservation {
            generation,
            state: DomainClockObservedState::UnpacedDomainClock,
        }
    }

    fn tick(generation: u64, tick_id: u64) -> DomainClockTicked {
        DomainClockTicked {
            domain: "d".to_owned(),
            generation,
            tick_id,
            logical_boundary_unix_nanos: 0,
            authority_utc_unix_nanos: 0,
            serving_logical_unix_nanos: 0,
        }
    }

    fn drain_messages(outbox: &Outbox) -> Vec<ServerBody> {
        let mut bodies = Vec::new();
        while let Some(Next::Frame(frame)) = outbox.take() {
            let frame = nervix_wire::Frame::copy_from(&frame.bytes);
            bodies.push(nervix_wire::decode_server(&frame).unwrap().body);
        }
        bodies
    }

    // rule: K-2, K-3
    #[test]
    fn clock_sends_latest_state_then_tick() {
        let outbox = Outbox::default();
        outbox.open_clock("d");
        outbox.clock_changed("d", clock(1));
        outbox.clock_ticked(tick(1, 1));
        outbox.clock_ticked(tick(1, 2));
        assert!(drain_messages(&outbox).is_empty());
        outbox.resume_lane(&LaneId::Clock("d".to_owned()));
        assert_eq!(
            drain_messages(&outbox),
            [
                ServerBody::DomainClockObserved(DomainClockObserved {
                    domain: "d".to_owned(),
                    clock: clock(1)
                }),
                ServerBody::DomainClockTicked(tick(1, 2)),
            ]
        );
        outbox.clock_ticked(tick(1, 3));
        outbox.clock_changed("d", clock(2));
        assert_eq!(
            drain_messages(&outbox),
            [ServerBody::DomainClockObserved(DomainClockObserved {
                domain: "d".to_owned(),
                clock: clock(2)
            })]
        );
        outbox.clock_ticked(tick(2, 1));
        outbox.clock_ended("d", DomainClockAttachmentEndReason::DomainRemoved);
        outbox.clock_ticked(tick(2, 2));
        assert!(matches!(
            drain_messages(&outbox).as_slice(),
            [ServerBody::DomainClockAttachmentEnded(_)]
        ));
        outbox.clock_changed("d", clock(3));
        assert!(drain_messages(&outbox).is_empty());
    }

    #[test]
    fn flood_has_lowest_priority() {
        let outbox = Outbox::default();
        let frame = |kind: &'static str| OutFrame {
            kind,
            bytes: Bytes::new(),
            opens: None,
        };
        let kind = || match outbox.take() {
            Some(Next::Frame(frame)) => Some(frame.kind),
            _ => None,
        };
        let frames = vec![frame("a"), frame("b")];
        let flood = Flood::new(frames, Some(tick(1, 0)), None);
        assert_eq!(outbox.flood(Some(flood)), None);
        assert_eq!(kind(), Some("DomainClockTicked"));
        assert_eq!(kind(), Some("a"));
        outbox.send(frame("reply"));
        assert_eq!(kind(), Some("reply"));
        assert_eq!(kind(), Some("b"));
        assert_eq!(kind(), Some("DomainClockTicked"));
        assert_eq!(outbox.flood(None), Some(vec![1, 1, 2]));
        assert_eq!(kind(), None);
        assert_eq!(
            outbox.flood(Some(Flood::new(vec![frame("c")], None, Some(2)))),
            None
        );
        assert_eq!([kind(), kind(), kind()], [Some("c"), Some("c"), None]);
        assert_eq!(
            outbox.flood(Some(Flood::new(Vec::new(), None, None))),
            Some(vec![2, 0])
        );
        assert_eq!(kind(), None);
    }

    // rule: P-2, P-6
    #[test]
    fn producer_end_follows_outcomes() {
        let outbox = Outbox::default();
        outbox.open_producer(7);
        outbox.admission_changed(7, ProducerAdmission::Suspended);
        outbox.admission_changed(7, ProducerAdmission::Open);
        outbox.producer_ended(7, ProducerEndReason::Relocated, String::new());
        assert!(drain_messages(&outbox).is_empty());
        outbox.resume_lane(&LaneId::Producer(7));
        assert!(matches!(
            drain_messages(&outbox).as_slice(),
            [ServerBody::ProducerEnded(ended)] if ended.reason == ProducerEndReason::Relocated
        ));
        outbox.admission_changed(7, ProducerAdmission::Open);
        assert!(drain_messages(&outbox).is_empty());
    }
}
