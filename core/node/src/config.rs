//! The command line: what the options are called and what they default to. Must not know what they cause.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};
use nervix_wire::ProtocolVersion;

use crate::plexus::units::parse_duration;

/// Everything the command line decides.
#[derive(Debug, Clone)]
pub struct Options {
    /// Where the first node listens; further nodes take the ports after it, or free ones when the port is 0.
    pub listen: SocketAddr,
    /// The form of the protocol that each node serves.
    pub nodes: Vec<ProtocolVersion>,
    /// Empty: every call is accepted, whatever credentials it brings.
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
pub struct Account {
    pub user: String,
    /// The digest of the password.
    pub password: blake3::Hash,
}

pub const DEFAULT_USER: &str = "default";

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
            .value_parser(protocol),
            option(
                "user",
                "NAME",
                "User of the next --password [default: default]",
            )
            .action(ArgAction::Append),
            option(
                "password",
                "TEXT",
                "Require credentials; repeat for more accounts",
            )
            .action(ArgAction::Append),
            option("tls-cert", "FILE", "Serve TLS with this PEM chain"),
            option("tls-key", "FILE", "PEM key for --tls-cert"),
            option("load", "FILE", "Run these statements before serving"),
            option(
                "retry-validity",
                "DURATION",
                "How long a command's outcome can be recovered",
            )
            .default_value("15m")
            .value_parser(duration_nanos),
            option(
                "transaction-idle",
                "DURATION",
                "How long an idle transaction stays open",
            )
            .default_value("15m")
            .value_parser(duration_nanos),
            flag("frozen-time", "Only the control endpoint moves the clock"),
            flag("hold", "Keep connections waiting until POST /serve"),
            flag(
                "exit-with-parent",
                "Exit with the parent process or at the end of standard input",
            ),
        ])
}

/// What the command line asks for.
#[derive(Debug)]
pub enum Parsed {
    Run(Options),
    Help(String),
}

/// Parses the arguments after the program's name.
pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Parsed, String> {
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
    let forms: Vec<ProtocolVersion> = matches
        .get_many("protocol")
        .unwrap_or_default()
        .copied()
        .collect();
    let nodes = match forms.as_slice() {
        [protocol] => vec![*protocol; nodes],
        each if each.len() == nodes => forms,
        each => {
            return Err(format!(
                "--protocol names {} forms for {nodes} nodes: name one, or one for each node",
                each.len()
            ))
        }
    };
    let tls = match (path("tls-cert"), path("tls-key")) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return Err("--tls-cert and --tls-key come together".to_owned()),
    };
    Ok(Parsed::Run(Options {
        listen: value(&matches, "listen")?,
        nodes,
        accounts: accounts(&matches)?,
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

/// Pairs each password with the last user named before it.
fn accounts(matches: &ArgMatches) -> Result<Vec<Account>, String> {
    let indexed = |name| {
        let values = matches.get_many::<String>(name).unwrap_or_default();
        matches.indices_of(name).unwrap_or_default().zip(values)
    };
    indexed("password")
        .map(|(index, password)| {
            let named = indexed("user").take_while(|(at, _)| *at < index).last();
            let user = named.map_or(DEFAULT_USER, |(_, user)| user.as_str());
            if user.contains(':') {
                return Err("--user must not contain a colon".to_owned());
            }
            Ok(Account {
                user: user.to_owned(),
                password: blake3::hash(password.as_bytes()),
            })
        })
        .collect()
}

/// The form that goes by this name.
pub fn protocol(name: &str) -> Result<ProtocolVersion, String> {
    let named = |protocol: &ProtocolVersion| protocol.identifier().eq_ignore_ascii_case(name);
    let found = ProtocolVersion::ALL.into_iter().find(named);
    found.ok_or_else(|| format!("a form is nxsm or nxel, not `{name}`"))
}

fn listen(text: &str) -> Result<SocketAddr, String> {
    let address: SocketAddr = text.parse().map_err(|_| {
        format!("--listen is an address and port such as 127.0.0.1:0, not `{text}`")
    })?;
    if !address.ip().is_loopback() {
        return Err(format!(
            "--listen serves loopback addresses only, and {} is none",
            address.ip()
        ));
    }
    Ok(address)
}

/// A duration such as `15m`, in nanoseconds: a whole number and one of ns, us, ms, s, m, h.
pub fn duration_nanos(text: &str) -> Result<i64, String> {
    let complaint = || {
        format!(
            "`{text}` is no duration; write a whole number and ns, us, ms, s, m or h, such as 15m"
        )
    };
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at_checked(digits).ok_or_else(complaint)?;
    let nanos = parse_duration(number, unit).ok_or_else(complaint)?;
    i64::try_from(nanos).map_err(|_| complaint())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    fn run(arguments: &[&str]) -> Result<Options, String> {
        match parse(arguments.iter().map(|&argument| argument.to_owned()))? {
            Parsed::Run(options) => Ok(options),
            Parsed::Help(_) => panic!("not a request for help"),
        }
    }

    #[test]
    fn the_defaults_are_the_documented_ones() {
        let options = run(&[]).unwrap();
        assert_eq!(options.listen.to_string(), "127.0.0.1:47391");
        assert_eq!(options.nodes, [ProtocolVersion::Nxel]);
        assert!(options.accounts.is_empty());
        assert_eq!(options.retry_validity_nanos, 900_000_000_000);
        assert_eq!(options.transaction_idle_nanos, 900_000_000_000);
    }

    #[test]
    fn a_password_belongs_to_the_user_named_before_it() {
        let options = run(&["--password", "a", "--user", "ann", "--password", "b"]).unwrap();
        let users: Vec<_> = options
            .accounts
            .iter()
            .map(|account| (account.user.as_str(), account.password))
            .collect();
        assert_eq!(
            users,
            [("default", blake3::hash(b"a")), ("ann", blake3::hash(b"b"))]
        );
    }

    #[test]
    fn each_node_has_its_form() {
        let forms = |arguments: &[&str]| run(arguments).unwrap().nodes;
        assert_eq!(
            forms(&["--nodes", "3", "--protocol", "nxel"]),
            [ProtocolVersion::Nxel; 3]
        );
        assert_eq!(
            forms(&["--protocol", "NXSM,nxel,nxel", "--nodes", "3"]),
            [
                ProtocolVersion::Nxsm,
                ProtocolVersion::Nxel,
                ProtocolVersion::Nxel
            ]
        );
    }

    #[test]
    fn what_cannot_be_meant_is_refused_with_a_sentence() {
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
            &["--user", "a:b", "--password", "c"],
        ] {
            assert!(run(arguments).is_err(), "{arguments:?}");
        }
    }

    #[test]
    fn durations_are_read_in_every_unit() {
        assert_eq!(duration_nanos("5ns"), Ok(5));
        assert_eq!(duration_nanos("2us"), Ok(2_000));
        assert_eq!(duration_nanos("3ms"), Ok(3_000_000));
        assert_eq!(duration_nanos("1s"), Ok(1_000_000_000));
        assert_eq!(duration_nanos("15m"), Ok(900_000_000_000));
        assert_eq!(duration_nanos("1h"), Ok(3_600_000_000_000));
    }
}
