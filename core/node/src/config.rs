//! Command-line options.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};
use nervix_wire::ProtocolVersion;

use crate::plexus::units::parse_duration;

#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// The first node's address. Other nodes use the following ports, or free ones for port 0.
    pub listen: SocketAddr,
    /// The protocol version of each node.
    pub nodes: Vec<ProtocolVersion>,
    /// If empty, any credentials are accepted.
    pub accounts: Vec<Account>,
    /// Certificate chain and key, when sessions are served over TLS.
    pub tls: Option<(PathBuf, PathBuf)>,
    pub load: Option<PathBuf>,
    pub retry_validity_nanos: i64,
    pub transaction_idle_nanos: i64,
    pub frozen_time: bool,
    pub hold: bool,
    pub exit_with_parent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Account {
    pub user: String,
    /// The digest of the password.
    pub password: blake3::Hash,
}

pub(crate) const DEFAULT_USER: &str = "default";

/// Holds a JSON object of passwords by user. Other users can read a process's arguments.
pub(crate) const ACCOUNTS_VARIABLE: &str = "NERVIX_LOOPBACK_ACCOUNTS";

fn command() -> Command {
    let flag = |name, help| {
        Arg::new(name)
            .long(name)
            .help(help)
            .action(ArgAction::SetTrue)
    };
    let option = |name, value, help| {
        Arg::new(name)
            .long(name)
            .value_name(value)
            .help(help)
            .allow_hyphen_values(true)
    };
    Command::new("nervix-loopback")
        .about("A simulated Nervix cluster for development and tests. Not a Nervix server.")
        .after_help(format!(
            "To require credentials, set {ACCOUNTS_VARIABLE} to a JSON object of passwords by user."
        ))
        .no_binary_name(true)
        .args_override_self(true)
        .args([
            option(
                "listen",
                "ADDR:PORT",
                "First node's address; port 0 picks a free one",
            )
            .default_value("127.0.0.1:47391")
            .value_parser(listen),
            option("nodes", "COUNT", "Number of nodes; the first leads")
                .default_value("1")
                .value_parser(["1", "3"]),
            option(
                "protocol",
                "FORM,...",
                "Protocol of all nodes or of each: nxel, or the older nxsm",
            )
            .default_value("nxel")
            .value_delimiter(',')
            .value_parser(parse_protocol),
            option("tls-cert", "FILE", "Serve TLS with this PEM chain"),
            option("tls-key", "FILE", "PEM key for --tls-cert"),
            option("load", "FILE", "Run these statements before serving"),
            option(
                "retry-validity",
                "DURATION",
                "How long a command's outcome can be recovered",
            )
            .default_value("15m")
            .value_parser(parse_duration_nanos),
            option(
                "transaction-idle",
                "DURATION",
                "How long an idle transaction stays open",
            )
            .default_value("15m")
            .value_parser(parse_duration_nanos),
            flag("frozen-time", "Only the control endpoint moves the clock"),
            flag("hold", "Keep connections waiting until POST /serve"),
            flag(
                "exit-with-parent",
                "Exit with the parent process or at the end of standard input",
            ),
        ])
}

/// The parsed command line.
#[derive(Debug)]
pub(crate) enum Parsed {
    Run(Options),
    Help(String),
}

/// Parses the arguments after the program's name, and the value of `ACCOUNTS_VARIABLE`.
pub(crate) fn parse(
    arguments: impl IntoIterator<Item = String>,
    accounts: Option<&OsStr>,
) -> Result<Parsed, String> {
    let matches = match command().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(help) if help.kind() == ErrorKind::DisplayHelp => {
            return Ok(Parsed::Help(help.to_string()))
        }
        Err(error) => return Err(error.to_string().trim_end().to_owned()),
    };
    let path = |name| matches.get_one::<String>(name).map(PathBuf::from);
    let nodes = if value::<String>(&matches, "nodes")? == "3" {
        3
    } else {
        1
    };
    let protocols: Vec<ProtocolVersion> = matches
        .get_many("protocol")
        .unwrap_or_default()
        .copied()
        .collect();
    let nodes = match protocols.as_slice() {
        [protocol] => vec![*protocol; nodes],
        each if each.len() == nodes => protocols,
        each => {
            return Err(format!(
                "--protocol lists {} versions for {nodes} nodes; pass one, or one per node",
                each.len()
            ))
        }
    };
    let tls = match (path("tls-cert"), path("tls-key")) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return Err("--tls-cert and --tls-key must be used together".to_owned()),
    };
    Ok(Parsed::Run(Options {
        listen: value(&matches, "listen")?,
        nodes,
        accounts: accounts.map_or(Ok(Vec::new()), parse_accounts)?,
        tls,
        load: path("load"),
        retry_validity_nanos: value(&matches, "retry-validity")?,
        transaction_idle_nanos: value(&matches, "transaction-idle")?,
        frozen_time: matches.get_flag("frozen-time"),
        hold: matches.get_flag("hold"),
        exit_with_parent: matches.get_flag("exit-with-parent"),
    }))
}

fn value<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> Result<T, String> {
    let value = matches.get_one(name).cloned();
    value.ok_or_else(|| format!("--{name} needs a value"))
}

fn parse_accounts(json: &OsStr) -> Result<Vec<Account>, String> {
    // The parser's message could quote a password.
    let passwords: BTreeMap<String, String> = serde_json::from_slice(json.as_encoded_bytes())
        .map_err(|_| format!("{ACCOUNTS_VARIABLE} must be a JSON object of passwords by user"))?;
    passwords
        .into_iter()
        .map(|(user, password)| {
            if user.contains(':') {
                return Err("a user name must not contain a colon".to_owned());
            }
            Ok(Account {
                user,
                password: blake3::hash(password.as_bytes()),
            })
        })
        .collect()
}

/// Parses the name of a protocol version.
pub(crate) fn parse_protocol(name: &str) -> Result<ProtocolVersion, String> {
    let has_name = |protocol: &ProtocolVersion| protocol.identifier().eq_ignore_ascii_case(name);
    let version = ProtocolVersion::ALL.into_iter().find(has_name);
    version.ok_or_else(|| format!("the protocol must be nxsm or nxel, not `{name}`"))
}

fn listen(text: &str) -> Result<SocketAddr, String> {
    let address: SocketAddr = text.parse().map_err(|_| {
        format!("--listen must be an address and port such as 127.0.0.1:0, not `{text}`")
    })?;
    if !address.ip().is_loopback() {
        return Err(format!(
            "--listen serves loopback addresses only, not {}",
            address.ip()
        ));
    }
    Ok(address)
}

/// Parses a duration such as `15m` into nanoseconds. The units are ns, us, ms, s, m and h.
pub(crate) fn parse_duration_nanos(text: &str) -> Result<i64, String> {
    let error = || {
        format!("`{text}` is not a duration; use an integer and ns, us, ms, s, m or h, such as 15m")
    };
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at_checked(digits).ok_or_else(error)?;
    let nanos = parse_duration(number, unit).ok_or_else(error)?;
    i64::try_from(nanos).map_err(|_| error())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    fn run(arguments: &[&str]) -> Result<Options, String> {
        match parse(arguments.iter().map(|&argument| argument.to_owned()), None)? {
            Parsed::Run(options) => Ok(options),
            Parsed::Help(_) => panic!("not a request for help"),
        }
    }

    #[test]
    fn defaults() {
        let options = run(&[]).unwrap();
        assert_eq!(options.listen.to_string(), "127.0.0.1:47391");
        assert_eq!(options.nodes, [ProtocolVersion::Nxel]);
        assert!(options.accounts.is_empty());
        assert_eq!(options.retry_validity_nanos, 900_000_000_000);
        assert_eq!(options.transaction_idle_nanos, 900_000_000_000);
    }

    #[test]
    fn parses_accounts() {
        let parse = |json: &str| parse_accounts(json.as_ref());
        let ann = Account {
            user: "ann".to_owned(),
            password: blake3::hash(b"a"),
        };
        assert_eq!(parse(r#"{"ann": "a"}"#), Ok(vec![ann]));
        assert!(parse(r#"{"a:b": "c"}"#).is_err());
        assert!(!parse(r#""hunter2""#).unwrap_err().contains("hunter2"));
    }

    #[test]
    fn protocol_per_node() {
        let protocols = |arguments: &[&str]| run(arguments).unwrap().nodes;
        assert_eq!(
            protocols(&["--nodes", "3", "--protocol", "nxel"]),
            [ProtocolVersion::Nxel; 3]
        );
        assert_eq!(
            protocols(&["--protocol", "NXSM,nxel,nxel", "--nodes", "3"]),
            [
                ProtocolVersion::Nxsm,
                ProtocolVersion::Nxel,
                ProtocolVersion::Nxel
            ]
        );
    }

    #[test]
    fn rejects_invalid_arguments() {
        for arguments in [
            &["--nodes", "2"][..],
            &["--protocol", "nxxx"],
            &["--protocol", "nxsm,nxel"],
            &["--listen", "0.0.0.0:1"],
            &["--listen", "here"],
            &["--retry-validity", "15"],
            &["--retry-validity", "999999999999h"],
            &["--transaction-idle", "soon"],
            &["--load"],
            &["--verbose"],
            &["--tls-cert", "a.pem"],
            &["--tls-key", "a.pem"],
            &["--password", "c"],
        ] {
            assert!(run(arguments).is_err(), "{arguments:?}");
        }
    }

    #[test]
    fn parses_duration_units() {
        assert_eq!(parse_duration_nanos("5ns"), Ok(5));
        assert_eq!(parse_duration_nanos("2us"), Ok(2_000));
        assert_eq!(parse_duration_nanos("3ms"), Ok(3_000_000));
        assert_eq!(parse_duration_nanos("1s"), Ok(1_000_000_000));
        assert_eq!(parse_duration_nanos("15m"), Ok(900_000_000_000));
        assert_eq!(parse_duration_nanos("1h"), Ok(3_600_000_000_000));
    }
}
