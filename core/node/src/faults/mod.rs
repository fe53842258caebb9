//! Fault injection rules. Callers look up the matching fault and apply it themselves.

pub(crate) mod corrupt;
pub(crate) mod metrics;
pub(crate) mod replies;
pub(crate) mod trace;

use nervix_wire::types::{
    BackupDownloadFailure, CommandDisposition, LeaderEndpoints, LeaderRedirect, ReplyBody,
    RequestRejection, RestoreUploadFailure, SubscriptionRefusal, UploadFailure,
};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;

use crate::faults::corrupt::{BadParts, Corruption};
use crate::faults::metrics::Direction;
use crate::faults::replies::Change;
use crate::transport::frame_names;
use crate::transport::limits::LimitsDefect;
use crate::transport::outbox::Finish;

/// The node and session that a rule's scope is matched against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FaultSite {
    pub session: u64,
    pub node: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    pub session: Option<u64>,
    pub node: Option<usize>,
    pub kind: Option<String>,
}

impl Scope {
    pub(crate) fn covers(&self, site: FaultSite) -> bool {
        self.session.is_none_or(|session| session == site.session)
            && self.node.is_none_or(|node| node == site.node)
    }

    fn matches(&self, site: FaultSite, kind: &str) -> bool {
        self.covers(site) && frame_names::matches(self.kind.as_deref(), kind)
    }
}

/// Whether a fault fires before or after its frame or request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum When {
    Before,
    After,
}

/// A fault that ignores the first `skip` matches of its scope, then fires `count` times.
#[derive(Debug, Clone)]
pub(crate) struct Rule<T> {
    pub scope: Scope,
    pub skip: u64,
    pub count: u64,
    pub effect: T,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cut {
    pub direction: Direction,
    pub when: When,
    pub finish: Finish,
}

/// A leadership change that a frame triggers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaderMove {
    pub direction: Direction,
    pub when: When,
    pub leader: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FrameFault {
    Corrupt(Corruption),
    /// Set the compression flag, although compression was not negotiated.
    Compressed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Split {
    /// Parts of a fixed size, optionally interleaved with notices.
    Parts {
        bytes: usize,
        notices: bool,
    },
    Bad(BadParts),
}

/// A request delay. Without a duration, it lasts until the next release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delay {
    pub when: When,
    pub millis: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub rejection: RequestRejection,
    pub field: Option<String>,
    pub message: String,
}

/// An injected command outcome.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InjectedOutcome {
    pub disposition: CommandDisposition,
    pub message: String,
    /// Whether to execute and record the command anyway.
    pub execute: bool,
}

/// An injected reply.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InjectedReply {
    pub body: ReplyBody,
    /// Whether to execute the request anyway.
    pub execute: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CallFailure {
    Unauthenticated,
    Unavailable,
}

/// The trigger of a fault in an archive call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallTrigger {
    /// After this many frames of the archive stream.
    Frames(u64),
    Bytes(u64),
    /// Before or after the call executes.
    Execution(When),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CallAnswer {
    LeaderRedirect(LeaderRedirect),
    Holder(LeaderEndpoints),
    Upload(UploadFailure, Option<u64>),
    Download(BackupDownloadFailure),
    Restore(RestoreUploadFailure),
    Command(CommandDisposition),
}

/// A defect in the reply to an archive call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallChange {
    OtherRequest,
    NoRequest,
    OtherIdentity,
    OtherSize,
    OtherDigest,
    TamperedChunk,
    Short,
    Long,
    ChunkFirst,
    SecondStart,
    ChunkLast,
    /// The step of a restore with this number fails.
    FailedStep(u64),
}

impl CallChange {
    pub(crate) const FOR_REPLIES: &'static [Self] =
        &[Self::OtherRequest, Self::NoRequest, Self::OtherIdentity];
    pub(crate) const FOR_DOWNLOADS: &'static [Self] = &[
        Self::OtherSize,
        Self::OtherDigest,
        Self::TamperedChunk,
        Self::Short,
        Self::Long,
        Self::ChunkFirst,
        Self::SecondStart,
        Self::ChunkLast,
    ];
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CallEffect {
    Answer(CallAnswer),
    Finish(Finish),
    /// Stall until the next release.
    Hold,
    Change(CallChange),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CallFault {
    pub when: CallTrigger,
    pub effect: CallEffect,
}

#[derive(Debug, Default)]
struct ArmedRules {
    cuts: Vec<Rule<Cut>>,
    leader_moves: Vec<Rule<LeaderMove>>,
    frame_faults: Vec<Rule<FrameFault>>,
    splits: Vec<Rule<Split>>,
    delays: Vec<Rule<Delay>>,
    drops: Vec<Rule<()>>,
    rejections: Vec<Rule<Rejection>>,
    answers: Vec<Rule<InjectedOutcome>>,
    forced: Vec<Rule<InjectedReply>>,
    changes: Vec<Rule<Change>>,
    wrong_references: Vec<Rule<String>>,
    refused_subscriptions: Vec<Rule<(SubscriptionRefusal, String)>>,
    call_failures: Vec<Rule<CallFailure>>,
    calls: Vec<Rule<CallFault>>,
    limits_defects: Vec<Rule<LimitsDefect>>,
}

/// The armed rules, and the signal that releases delayed requests.
#[derive(Debug)]
pub(crate) struct Faults {
    armed: Mutex<ArmedRules>,
    releases: watch::Sender<u64>,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            armed: Mutex::new(ArmedRules::default()),
            releases: watch::Sender::new(0),
        }
    }
}

/// Returns the effect of the first rule that fires. Every matching rule counts the event, so rules
/// for the second and fourth frames fire on exactly those.
fn fire<T: Clone>(rules: &mut Vec<Rule<T>>, matches: impl Fn(&Rule<T>) -> bool) -> Option<T> {
    let mut effect = None;
    for rule in rules.iter_mut() {
        if !matches(rule) {
            continue;
        }
        if rule.skip > 0 {
            rule.skip -= 1;
        } else if effect.is_none() && rule.count > 0 {
            rule.count -= 1;
            effect = Some(rule.effect.clone());
        }
    }
    rules.retain(|rule| rule.count > 0);
    effect
}

macro_rules! arm {
    ($($name:ident($field:ident: $type:ty)),+ $(,)?) => {
        $(pub(crate) fn $name(&self, rule: Rule<$type>) {
            self.armed.lock().$field.push(rule);
        })+
    };
}

impl Faults {
    arm!(
        arm_cut(cuts: Cut),
        arm_leader_move(leader_moves: LeaderMove),
        arm_frame_fault(frame_faults: FrameFault),
        arm_split(splits: Split),
        arm_delay(delays: Delay),
        arm_drop(drops: ()),
        arm_rejection(rejections: Rejection),
        arm_outcome(answers: InjectedOutcome),
        arm_reply(forced: InjectedReply),
        arm_change(changes: Change),
        arm_wrong_reference(wrong_references: String),
        arm_refused_subscription(refused_subscriptions: (SubscriptionRefusal, String)),
        arm_call_failure(call_failures: CallFailure),
        arm_call(calls: CallFault),
        arm_limits_defect(limits_defects: LimitsDefect),
    );

    /// Disarms all rules and releases delayed requests.
    pub(crate) fn clear(&self) {
        *self.armed.lock() = ArmedRules::default();
        self.release();
    }

    /// Returns the cut that this frame triggers, if any.
    pub(crate) fn cut(
        &self,
        site: FaultSite,
        direction: Direction,
        kind: &str,
    ) -> Option<(When, Finish)> {
        fire(&mut self.armed.lock().cuts, |rule| {
            rule.effect.direction == direction && rule.scope.matches(site, kind)
        })
        .map(|cut| (cut.when, cut.finish))
    }

    /// Returns the leadership change that this frame triggers, if any.
    pub(crate) fn leader_move(
        &self,
        site: FaultSite,
        direction: Direction,
        kind: &str,
    ) -> Option<LeaderMove> {
        fire(&mut self.armed.lock().leader_moves, |rule| {
            rule.effect.direction == direction && rule.scope.matches(site, kind)
        })
    }

    pub(crate) fn frame_fault(&self, site: FaultSite, kind: &str) -> Option<FrameFault> {
        fire(&mut self.armed.lock().frame_faults, |rule| {
            rule.scope.matches(site, kind)
        })
    }

    pub(crate) fn split(&self, site: FaultSite, kind: &str) -> Option<Split> {
        fire(&mut self.armed.lock().splits, |rule| {
            rule.scope.matches(site, kind)
        })
    }

    pub(crate) fn delay(&self, site: FaultSite, when: When, kind: &str) -> Option<Delay> {
        fire(&mut self.armed.lock().delays, |rule| {
            rule.effect.when == when && rule.scope.matches(site, kind)
        })
    }

    /// Whether to drop the reply to this request.
    pub(crate) fn drops_reply(&self, site: FaultSite, kind: &str) -> bool {
        fire(&mut self.armed.lock().drops, |rule| {
            rule.scope.matches(site, kind)
        })
        .is_some()
    }

    pub(crate) fn rejection(&self, site: FaultSite, kind: &str) -> Option<Rejection> {
        fire(&mut self.armed.lock().rejections, |rule| {
            rule.scope.matches(site, kind)
        })
    }

    pub(crate) fn injected_outcome(&self, site: FaultSite) -> Option<InjectedOutcome> {
        fire(&mut self.armed.lock().answers, |rule| {
            rule.scope.covers(site)
        })
    }

    pub(crate) fn injected_reply(&self, site: FaultSite, kind: &str) -> Option<InjectedReply> {
        fire(&mut self.armed.lock().forced, |rule| {
            rule.scope.matches(site, kind)
        })
    }

    /// Returns the change to make to an opened endpoint's description.
    pub(crate) fn description_change(&self, site: FaultSite, kind: &str) -> Option<Change> {
        fire(&mut self.armed.lock().changes, |rule| {
            rule.scope.matches(site, kind)
        })
    }

    pub(crate) fn wrong_reference(&self, site: FaultSite) -> Option<String> {
        fire(&mut self.armed.lock().wrong_references, |rule| {
            rule.scope.covers(site)
        })
    }

    pub(crate) fn refused_subscription(
        &self,
        site: FaultSite,
    ) -> Option<(SubscriptionRefusal, String)> {
        fire(&mut self.armed.lock().refused_subscriptions, |rule| {
            rule.scope.covers(site)
        })
    }

    pub(crate) fn call_failure(&self, node: usize) -> Option<CallFailure> {
        fire(&mut self.armed.lock().call_failures, |rule| {
            rule.scope.node.is_none_or(|target| target == node)
        })
    }

    /// Returns the fault for a new archive call.
    pub(crate) fn call(&self, node: usize, kind: &str) -> Option<CallFault> {
        fire(&mut self.armed.lock().calls, |rule| {
            rule.scope.matches(FaultSite { session: 0, node }, kind)
        })
    }

    /// Returns the defect for a new call's announced limits.
    pub(crate) fn limits_defect(&self, node: usize, kind: &str) -> Option<LimitsDefect> {
        fire(&mut self.armed.lock().limits_defects, |rule| {
            rule.scope.matches(FaultSite { session: 0, node }, kind)
        })
    }

    pub(crate) fn release(&self) {
        self.releases
            .send_modify(|release| *release = release.wrapping_add(1));
    }

    /// Starts a delay. Any later release ends it.
    pub(crate) fn waiter(&self, delay: &Delay) -> Waiter {
        Waiter {
            releases: self.releases.subscribe(),
            millis: delay.millis,
        }
    }
}

/// A delay in progress.
pub(crate) struct Waiter {
    releases: watch::Receiver<u64>,
    millis: Option<u64>,
}

impl Waiter {
    pub(crate) async fn wait(mut self) {
        match self.millis {
            Some(millis) => tokio::time::sleep(std::time::Duration::from_millis(millis)).await,
            None => {
                let _ = self.releases.changed().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: FaultSite = FaultSite {
        session: 7,
        node: 0,
    };

    fn cut(skip: u64, kind: Option<&str>, session: Option<u64>) -> Rule<Cut> {
        Rule {
            scope: Scope {
                session,
                node: None,
                kind: kind.map(str::to_owned),
            },
            skip,
            count: 1,
            effect: Cut {
                direction: Direction::Out,
                when: When::After,
                finish: Finish::Reset(8),
            },
        }
    }

    #[test]
    fn rule_fires_once_after_skip() {
        let faults = Faults::default();
        faults.arm_cut(cut(1, Some("SubscriptionRows"), None));
        assert_eq!(faults.cut(HERE, Direction::Out, "SubscriptionRows"), None);
        assert_eq!(faults.cut(HERE, Direction::Out, "CommandOutcome"), None);
        assert_eq!(faults.cut(HERE, Direction::In, "SubscriptionRows"), None);
        assert_eq!(
            faults.cut(HERE, Direction::Out, "SubscriptionRows"),
            Some((When::After, Finish::Reset(8)))
        );
        assert_eq!(faults.cut(HERE, Direction::Out, "SubscriptionRows"), None);
    }

    #[test]
    fn two_rules_count_the_same_frames() {
        let faults = Faults::default();
        faults.arm_cut(cut(0, None, None));
        faults.arm_cut(cut(2, None, None));
        let fired: Vec<bool> = (0..4)
            .map(|_| faults.cut(HERE, Direction::Out, "CommandOutcome").is_some())
            .collect();
        assert_eq!(fired, [true, false, true, false]);
    }

    #[test]
    fn scope_filters_sessions_and_kinds() {
        let faults = Faults::default();
        faults.arm_cut(cut(0, Some("Reply"), Some(8)));
        assert_eq!(faults.cut(HERE, Direction::Out, "CommandOutcome"), None);
        let other_site = FaultSite {
            session: 8,
            node: 2,
        };
        assert_eq!(
            faults.cut(other_site, Direction::Out, "DomainsObserved"),
            None
        );
        assert!(faults
            .cut(other_site, Direction::Out, "CommandOutcome")
            .is_some());
    }

    #[test]
    fn leadership_moves_at_one_frame() {
        let faults = Faults::default();
        let leader_move = LeaderMove {
            direction: Direction::In,
            when: When::Before,
            leader: Some(1),
        };
        faults.arm_leader_move(Rule {
            scope: Scope {
                kind: Some("CommandRequest".to_owned()),
                ..Scope::default()
            },
            skip: 1,
            count: 1,
            effect: leader_move,
        });
        let mut commands =
            (0..3).map(|_| faults.leader_move(HERE, Direction::In, "CommandRequest"));
        assert!(commands
            .by_ref()
            .take(1)
            .all(|leader_move| leader_move.is_none()));
        assert_eq!(commands.collect::<Vec<_>>(), [Some(leader_move), None]);
    }

    #[test]
    fn clearing_disarms_everything() {
        let faults = Faults::default();
        faults.arm_cut(cut(0, None, None));
        faults.clear();
        assert_eq!(faults.cut(HERE, Direction::Out, "CommandOutcome"), None);
    }
}
