//! Server selection and retry backoff (D-2, D-3, T-2).

use std::collections::VecDeque;
use std::time::Duration;

use nervix_wire::types::LeaderEndpoints;

use crate::api::truncate_message;
use crate::candidates::Candidate;
use crate::origin::Origin;
use crate::time::nanos;

/// The limit on addresses remembered in addition to the seeds.
const MAX_LEARNED_SERVERS: usize = 32;

/// Backoff for a call that is waiting for a leader or a reachable server.
pub(crate) const RETRY_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial: Duration::from_millis(100),
    max: Duration::from_secs(1),
};
/// Backoff for background reconnects and refused restorations.
pub(crate) const BACKGROUND_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial: Duration::from_millis(200),
    max: Duration::from_secs(15),
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct BackoffPolicy {
    initial: Duration,
    pub(crate) max: Duration,
}

/// A non-cryptographic random number generator for jitter.
#[derive(Debug)]
pub(crate) struct Jitter(u64);

impl Jitter {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a duration of at most `bound`.
    pub(crate) fn up_to(&mut self, bound: Duration) -> Duration {
        // SplitMix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        Duration::from_nanos(bits % nanos(bound).saturating_add(1))
    }
}

/// Exponential backoff. Half of each delay is random, to spread out clients.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    pub(crate) fn next(&mut self, policy: BackoffPolicy, jitter: &mut Jitter) -> Duration {
        let factor = 2_u32.saturating_pow(self.failures);
        let ceiling = policy.initial.saturating_mul(factor).min(policy.max);
        self.failures = self.failures.saturating_add(1);
        ceiling / 2 + jitter.up_to(ceiling / 2)
    }

    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

/// The servers a session may be opened with.
#[derive(Debug)]
pub(crate) struct ServerList {
    seeds: Vec<Origin>,
    discovered_origins: VecDeque<Origin>,
    /// Where the latest exchange was opened.
    pub(crate) last_used: Option<Candidate>,
}

impl ServerList {
    pub(crate) fn new(seeds: Vec<Origin>) -> Self {
        let seeds = match seeds.first().cloned() {
            Some(first) => seeds
                .into_iter()
                .filter(|seed| first.allows_redirect_to(seed))
                .collect(),
            None => seeds,
        };
        Self {
            seeds,
            discovered_origins: VecDeque::new(),
            last_used: None,
        }
    }

    /// Parses an address received from a server and checks that it is safe to follow.
    pub(crate) fn parse_redirect(&self, uri: &str) -> Result<Origin, String> {
        let origin = Origin::parse(uri)?;
        match self.seeds.first() {
            Some(first) if !first.allows_redirect_to(&origin) => Err(format!(
                "a session that began with https cannot be redirected to {origin}"
            )),
            _ => Ok(origin),
        }
    }

    /// Records the leader's address. Fails if it is missing or unsafe to follow (T-2).
    pub(crate) fn learn_leader(&mut self, leader: &LeaderEndpoints) -> Result<Origin, String> {
        let origin = leader
            .grpc_uri
            .as_deref()
            .ok_or_else(|| "the leader has no address".to_owned())
            .and_then(|uri| self.parse_redirect(uri))
            .map_err(|reason| {
                let reason = truncate_message(reason);
                format!("the leader that the server named cannot be followed: {reason}")
            })?;
        self.learn(&origin);
        Ok(origin)
    }

    fn learn(&mut self, origin: &Origin) {
        if self.seeds.contains(origin) || self.discovered_origins.contains(origin) {
            return;
        }
        if self.discovered_origins.len() >= MAX_LEARNED_SERVERS {
            self.discovered_origins.pop_front();
        }
        self.discovered_origins.push_back(origin.clone());
    }

    /// Returns the seeds, learned servers (oldest first) and last used server, without duplicates.
    pub(crate) fn origins(&self) -> Vec<Origin> {
        let known = self.seeds.iter().chain(&self.discovered_origins);
        let mut all = Vec::new();
        for origin in known.chain(self.last_used.iter().map(|used| &used.origin)) {
            if !all.contains(origin) {
                all.push(origin.clone());
            }
        }
        all
    }
}

#[cfg(test)]
#[allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
mod tests {
    use super::*;

    fn origin(port: u16) -> Origin {
        Origin {
            secure: false,
            host: "a".into(),
            port,
        }
    }

    // rule: D-3
    #[test]
    fn bounds_learned_servers_and_keeps_seeds() {
        let mut servers = ServerList::new(vec![origin(1), origin(2), origin(1)]);
        for port in 1..=100 {
            servers.learn(&origin(port));
            servers.learn(&origin(port));
        }
        servers.last_used = Some(origin(7).into());
        let ports: Vec<u16> = servers.origins().iter().map(|o| o.port).collect();
        let expected: Vec<u16> = [1, 2].into_iter().chain(69..=100).chain([7]).collect();
        assert_eq!(ports, expected);
    }

    // rule: T-2
    #[test]
    fn rejects_downgrades_and_invalid_addresses() {
        let servers = ServerList::new(vec![
            Origin::parse("https://a").unwrap(),
            Origin::parse("http://b").unwrap(),
        ]);
        assert_eq!(servers.origins().len(), 1);
        assert!(servers.parse_redirect("http://c").is_err());
        assert!(servers.parse_redirect("nonsense").is_err());
        assert!(servers.parse_redirect("https://c:1").is_ok());
    }

    // rule: D-2
    #[test]
    fn backoff_grows_within_bounds() {
        let (mut backoff, mut jitter) = (Backoff::default(), Jitter::new(7));
        let mut ceiling = Duration::from_millis(100);
        for _ in 0..100 {
            let wait = backoff.next(RETRY_BACKOFF, &mut jitter);
            assert!((ceiling / 2..=ceiling).contains(&wait));
            ceiling = (ceiling * 2).min(Duration::from_secs(1));
        }
    }
}
