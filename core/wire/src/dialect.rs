//! Protocol versions, and the size limits that a server announces (F-10).
//!
//! A new version needs a variant here and a column in `schema.rs`.

use crate::{DEPTH_LIMIT, ENTRIES_LIMIT, FRAME_LIMIT, STRING_LIMIT, TRANSFER_LIMIT};

/// A protocol version, named after the identifier of its server frames. Variants are ordered oldest
/// first, like the columns of `schema.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ProtocolVersion {
    #[default]
    Nxsm,
    Nxel,
}

impl ProtocolVersion {
    pub const ALL: [Self; 2] = [Self::Nxsm, Self::Nxel];

    /// Returns the file identifier of server frames.
    pub fn identifier(self) -> &'static str {
        self.pick(["NXSM", "NXEL"])
    }

    /// Selects this version's entry.
    pub(crate) const fn pick<T: Copy>(self, [nxsm, nxel]: [T; 2]) -> T {
        match self {
            Self::Nxsm => nxsm,
            Self::Nxel => nxel,
        }
    }
}

/// Size limits for frames in both directions (F-3, F-6, F-7).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Limits {
    /// The maximum frame size, in bytes.
    pub frame: usize,
    /// The maximum size of a reassembled reply, in bytes.
    pub transfer: usize,
    /// The maximum nesting depth of tables.
    pub depth: usize,
    /// The maximum length of an outgoing vector, other than bytes.
    pub entries: usize,
    /// The maximum size of an outgoing string, in bytes.
    pub string: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            frame: FRAME_LIMIT,
            transfer: TRANSFER_LIMIT,
            depth: DEPTH_LIMIT,
            entries: ENTRIES_LIMIT,
            string: STRING_LIMIT,
        }
    }
}

/// The largest frame or transfer that a server may announce.
const MAX_ANNOUNCED_BYTES: usize = 256 << 20;

impl Limits {
    /// The gRPC metadata key of each limit.
    pub const KEYS: [&'static str; 5] = [
        "nervix-session-frame-bytes",
        "nervix-session-transfer-bytes",
        "nervix-session-nesting-depth",
        "nervix-session-collection-entries",
        "nervix-session-string-bytes",
    ];

    /// The values in the order of [`Limits::KEYS`].
    pub fn values(&self) -> [usize; 5] {
        [
            self.frame,
            self.transfer,
            self.depth,
            self.entries,
            self.string,
        ]
    }

    /// Parses the limits from metadata. `values` returns all values of a key. Returns `None` if the
    /// server announces no limits.
    ///
    /// # Errors
    /// A limit is missing, repeated, malformed or inconsistent with the others (F-10).
    pub fn announced<'a>(values: impl Fn(&str) -> Vec<&'a [u8]>) -> Result<Option<Self>, String> {
        let metadata = Self::KEYS.map(&values);
        if metadata.iter().all(Vec::is_empty) {
            return Ok(None);
        }
        let mut read = [0; 5];
        for ((key, values), limit) in Self::KEYS.iter().zip(metadata).zip(&mut read) {
            *limit = match values.as_slice() {
                [value] => number(value).ok_or_else(|| format!("{key} is not a number"))?,
                [] => return Err(format!("{key} is missing")),
                _ => return Err(format!("{key} is repeated")),
            };
        }
        let [frame, transfer, depth, entries, string] = read;
        let consistent = (1024..=MAX_ANNOUNCED_BYTES).contains(&frame)
            && (frame..=MAX_ANNOUNCED_BYTES).contains(&transfer)
            && (16..=128).contains(&depth)
            && entries > 0
            && (1..=transfer).contains(&string);
        consistent
            .then_some(Some(Self {
                frame,
                transfer,
                depth,
                entries,
                string,
            }))
            .ok_or_else(|| format!("the announced limits {read:?} are inconsistent"))
    }
}

/// Parses a positive decimal number, without sign or whitespace.
fn number(value: &[u8]) -> Option<usize> {
    let text = std::str::from_utf8(value).ok()?;
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|number| digits && *number != 0)
}

/// The protocol version and limits of one exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Dialect {
    pub protocol: ProtocolVersion,
    pub limits: Limits,
}

impl Dialect {
    /// Returns the dialect with the default limits.
    pub fn new(protocol: ProtocolVersion) -> Self {
        Self {
            protocol,
            limits: Limits::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announced(values: [&[&str]; 5]) -> Result<Option<Limits>, String> {
        Limits::announced(|key| {
            let index = Limits::KEYS.iter().position(|name| *name == key);
            let values = index
                .and_then(|index| values.get(index))
                .copied()
                .unwrap_or_default();
            values.iter().map(|value| value.as_bytes()).collect()
        })
    }

    // rule: F-10
    #[test]
    fn limits_are_all_announced_or_none() {
        let defaults: [&[&str]; 5] = [
            &["4194304"],
            &["67108864"],
            &["64"],
            &["262144"],
            &["67108864"],
        ];
        assert_eq!(announced(defaults), Ok(Some(Limits::default())));
        assert_eq!(announced([&[]; 5]), Ok(None));
        let defects: [(usize, &[&str]); 14] = [
            (0, &[]),
            (1, &["67108864", "67108864"]),
            (2, &["+64"]),
            (2, &["64 "]),
            (2, &[""]),
            (2, &["0x40"]),
            (3, &["0"]),
            (3, &["99999999999999999999999"]),
            (0, &["1023"]),
            (0, &["268435457"]),
            (1, &["4194303"]),
            (2, &["129"]),
            (2, &["15"]),
            (4, &["67108865"]),
        ];
        for (index, values) in defects {
            let mut changed_values = defaults;
            if let Some(entry) = changed_values.get_mut(index) {
                *entry = values;
            }
            assert!(announced(changed_values).is_err(), "{index} {values:?}");
        }
    }
}
