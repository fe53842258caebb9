//! Prints canonical Plexus: one line, uppercase keywords, defaults omitted. The output round-trips.
//!
//! `{:#}` uses the syntax of newer servers. A width, as in `{:2}`, selects the layout of SHOW
//! CREATE: a clause per line, with that indent.

use std::fmt::{Display, Formatter, Result, Write};

use super::ast::{
    AckMode, Assignment, BackupScope, BinaryOp, Branch, Branches, Cut, DeliveryMode, Emitter,
    ExistingUser, Expr, ExprKind, Field, FieldType, Flush, GeneralError, Ingestor, Inherit,
    MessageError, Model, Name, Omitted, Pace, Relay, RelayChange, RestoreScope, Route, Schema,
    SchemaChange, ShowState, Source, StartAt, Statement, StopLimit, Subscription, Timestamp,
    Window,
};
use super::lex::{quote, quote_field};
use super::units::{print_duration, print_float, print_size, print_timestamp};

/// Returns what separates two clauses at this depth.
fn clause_separator(f: &Formatter<'_>, depth: usize) -> String {
    match f.width() {
        Some(indent) => format!("\n{}", " ".repeat(indent * depth)),
        None => " ".to_owned(),
    }
}

/// Displays items separated by commas.
pub(crate) struct CommaSeparated<'a, T>(pub &'a [T]);

impl<T: Display> Display for CommaSeparated<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        for (index, item) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str(", ")?;
            }
            item.fmt(f)?;
        }
        Ok(())
    }
}

impl Display for Name {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(&self.text)
    }
}

impl Display for FieldType {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            FieldType::Scalar(scalar) => f.write_str(scalar.keyword()),
            FieldType::List(element) => write!(f, "VEC<{element}>"),
            FieldType::FixedList { element, length } => {
                let mut innermost = element.as_ref();
                let mut lengths = length.to_string();
                while let FieldType::FixedList { element, length } = innermost {
                    write!(lengths, ", {length}")?;
                    innermost = element;
                }
                write!(f, "ARRAY<{innermost}, {lengths}>")
            }
        }
    }
}

impl Display for Field {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{} {}", self.name, self.field_type)?;
        if self.optional {
            f.write_str(" OPTIONAL")?;
        }
        if self.sensitive {
            f.write_str(" SENSITIVE")?;
        }
        Ok(())
    }
}

impl Display for Schema {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        if f.width().is_none() {
            return write!(f, "SCHEMA {} ({})", self.name, CommaSeparated(&self.fields));
        }
        let line = clause_separator(f, 1);
        let fields: Vec<_> = self
            .fields
            .iter()
            .map(|field| format!("{line}{field}"))
            .collect();
        write!(f, "SCHEMA {} ({}\n)", self.name, fields.join(","))
    }
}

impl Display for Branch {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let Branch {
            name,
            schema,
            ttl_nanos,
            ..
        } = self;
        let kind = if f.alternate() {
            "PARAMETRIZER"
        } else {
            "BRANCH"
        };
        write!(
            f,
            "{kind} {name} SCHEMA {schema} TTL {}",
            print_duration(*ttl_nanos)
        )?;
        match (self.partitions, self.inherits_partitions) {
            (Some(count), true) => write!(f, " PARTITIONS {count} INHERITED")?,
            (Some(count), false) => write!(f, " PARTITIONS {count}")?,
            (None, true) => f.write_str(" PARTITIONS INHERITED")?,
            (None, false) => (),
        }
        match self.max_instances {
            Some(count) => write!(f, " MAX INSTANCES {count} EVICT LRU"),
            None => Ok(()),
        }
    }
}

impl Display for Relay {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "RELAY {} SCHEMA {} ", self.name, self.schema)?;
        match &self.branch {
            Some(branch) => write!(f, "BRANCHED BY {branch}")?,
            None => f.write_str("UNBRANCHED")?,
        }
        if self.capacity.is_some() || f.width().is_some() {
            write!(f, " CAPACITY {}", self.capacity())?;
        }
        if self.materialized {
            f.write_str(" WITH MATERIALIZED STATE LAST BY TIMESTAMP")?;
        }
        Ok(())
    }
}

impl Display for ShowState {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "RELAY {} MATERIALIZED STATE", self.relay)?;
        match &self.branches {
            Branches::All => (),
            Branches::Unbranched => f.write_str(" FOR UNBRANCHED")?,
            Branches::Key(key) => write!(f, " FOR BRANCH KEY {{ {} }}", CommaSeparated(key))?,
        }
        if let Some(limit) = self.limit {
            write!(f, " LIMIT {limit}")?;
        }
        if let Some(after) = &self.after {
            write!(f, " AFTER {}", quote(after))?;
        }
        if self.json {
            f.write_str(" FORMAT JSON")?;
        }
        Ok(())
    }
}

impl Display for Window {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Window::Sequential => f.write_str("SEQUENTIAL"),
            Window::Parallel(max) => write!(f, "PARALLEL MAX {max}"),
        }
    }
}

impl Display for AckMode {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(
            f,
            "MODE ACK {} ACK TIMEOUT {} RETRY POLICY BACKOFF {} MAX {}",
            self.window,
            print_duration(self.ack_timeout_nanos),
            print_duration(self.backoff_nanos),
            print_duration(self.max_backoff_nanos)
        )
    }
}

impl Display for Timestamp {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Timestamp::Now => f.write_str("TIMESTAMP NOW"),
            Timestamp::At(field) => write!(f, "TIMESTAMP AT {field}"),
        }
    }
}

fn field_list(names: &[Name]) -> String {
    let quoted = names.iter().map(|name| quote_field(&name.text, false));
    quoted.collect::<Vec<_>>().join(", ")
}

impl Display for Inherit {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Inherit::All { except } if except.is_empty() => f.write_str("INHERIT ALL"),
            Inherit::All { except } => write!(f, "INHERIT ALL EXCEPT {}", field_list(except)),
            Inherit::Fields(fields) => write!(f, "INHERIT {}", field_list(fields)),
        }
    }
}

impl Display for Assignment {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(
            f,
            "{} = {}",
            quote_field(&self.target.text, false),
            self.value
        )
    }
}

impl Display for Flush {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Flush::Immediate => f.write_str("FLUSH IMMEDIATE"),
            Flush::Each {
                every_nanos,
                max_bytes,
            } => {
                write!(f, "FLUSH EACH {}", print_duration(*every_nanos))?;
                write!(f, " MAX BATCH SIZE {}", print_size(*max_bytes))
            }
        }
    }
}

impl Display for MessageError {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            MessageError::Log => f.write_str("ON MESSAGE ERROR LOG"),
            MessageError::Ignore => f.write_str("ON MESSAGE ERROR IGNORE"),
            MessageError::SendTo { relay, set } => {
                write!(
                    f,
                    "ON MESSAGE ERROR SEND TO {relay} SET {}",
                    CommaSeparated(set)
                )
            }
        }
    }
}

impl Display for GeneralError {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            GeneralError::Log => f.write_str("ON GENERAL ERROR LOG"),
            GeneralError::Ignore => f.write_str("ON GENERAL ERROR IGNORE"),
        }
    }
}

fn print_set(f: &mut Formatter<'_>, line: &str, set: &[Assignment]) -> Result {
    if set.is_empty() {
        return Ok(());
    }
    write!(f, "{line}SET {}", CommaSeparated(set))
}

fn print_where(f: &mut Formatter<'_>, line: &str, filter: Option<&Expr>) -> Result {
    match filter {
        Some(filter) => write!(f, "{line}WHERE {filter}"),
        None => Ok(()),
    }
}

impl Display for Ingestor {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let line = clause_separator(f, 1);
        if f.alternate() {
            write!(f, "CLIENT PRODUCER INGESTOR {}{line}FROM", self.name)?;
        } else {
            write!(f, "INGESTOR {}{line}FROM CLIENT", self.name)?;
        }
        write!(
            f,
            " SCHEMA {} {} ON QUIESCE SUSPEND",
            self.schema, self.mode
        )?;
        if let Some(timestamp) = &self.timestamp {
            write!(f, "{line}{timestamp}")?;
        }
        for route in &self.routes {
            f.write_str(&line)?;
            route.fmt(f)?;
        }
        write!(f, "{line}{}", self.general_error)
    }
}

impl Display for Route {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let line = clause_separator(f, 2);
        write!(f, "TO {}", self.relay)?;
        if let Some(inherit) = &self.inherit {
            write!(f, "{line}{inherit}")?;
        }
        print_set(f, &line, &self.set)?;
        print_where(f, &line, self.filter.as_ref())?;
        match &self.branching {
            Some(branching) => {
                write!(f, "{line}BRANCHED BY {}", branching.branch)?;
                print_set(f, " ", &branching.set)?;
            }
            None => write!(f, "{line}UNBRANCHED")?,
        }
        write!(f, "{line}{}{line}{}", self.flush, self.message_error)
    }
}

impl Display for Emitter {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let (name, relays) = (&self.name, CommaSeparated(&self.relays));
        let line = clause_separator(f, 1);
        let attachment = if self.attached {
            "ATTACHED"
        } else {
            "DETACHED"
        };
        if f.alternate() {
            write!(f, "CLIENT CONSUMER EMITTER {name}{line}FROM {relays}")?;
            if !self.attached || f.width().is_some() {
                write!(f, "{line}{attachment}")?;
            }
            write!(f, "{line}TO")?;
        } else {
            write!(
                f,
                "{attachment} EMITTER {name}{line}FROM {relays}{line}TO CLIENT"
            )?;
        }
        write!(
            f,
            " SCHEMA {}{}{}",
            self.schema,
            clause_separator(f, 2),
            self.mode
        )?;
        if let Some(inherit) = &self.inherit {
            write!(f, "{line}{inherit}")?;
        }
        print_set(f, &line, &self.set)?;
        print_where(f, &line, self.filter.as_ref())?;
        write!(
            f,
            "{line}BATCH MAX MESSAGES {} MAX SIZE {}{line}{}{line}{}{line}{}",
            self.max_messages,
            print_size(self.max_bytes),
            self.flush,
            self.message_error,
            self.general_error
        )
    }
}

impl Display for Model {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Model::Schema(model) => model.fmt(f),
            Model::Branch(model) => model.fmt(f),
            Model::Relay(model) => model.fmt(f),
            Model::Ingestor(model) => model.fmt(f),
            Model::Emitter(model) => model.fmt(f),
            Model::Resource(name) => write!(f, "RESOURCE {name}"),
        }
    }
}

/// `PACED DOMAIN d WITH PERIOD 100ms SKEW 10ms`.
pub(crate) fn print_domain(name: &str, pace: Pace) -> String {
    match pace {
        Pace::Unpaced => format!("UNPACED DOMAIN {name}"),
        Pace::Paced {
            period_nanos,
            skew_nanos,
        } => format!(
            "PACED DOMAIN {name} WITH PERIOD {} SKEW {}",
            print_duration(period_nanos),
            print_duration(skew_nanos)
        ),
    }
}

impl Display for RelayChange {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            RelayChange::Schema(schema) => write!(f, "SET SCHEMA {schema}"),
            RelayChange::Unbranched => f.write_str("SET UNBRANCHED"),
            RelayChange::BranchedBy(branch) => write!(f, "SET BRANCHED BY {branch}"),
            RelayChange::Materialized(true) => {
                f.write_str("SET MATERIALIZED STATE LAST BY TIMESTAMP")
            }
            RelayChange::Materialized(false) => f.write_str("DROP MATERIALIZED STATE"),
            RelayChange::Capacity(capacity) => write!(f, "SET CAPACITY {capacity}"),
        }
    }
}

impl Display for SchemaChange {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let verb = |set: &bool| if *set { "SET" } else { "DROP" };
        match self {
            SchemaChange::Add(field) => write!(f, "ADD FIELD {field}"),
            SchemaChange::Drop(field) => write!(f, "DROP FIELD {field}"),
            SchemaChange::Rename(field, to) => write!(f, "RENAME FIELD {field} TO {to}"),
            SchemaChange::Type(field, to) => write!(f, "ALTER FIELD {field} SET TYPE {to}"),
            SchemaChange::Optional(field, set) => {
                write!(f, "ALTER FIELD {field} {} OPTIONAL", verb(set))
            }
            SchemaChange::Sensitive(field, set) => {
                write!(f, "ALTER FIELD {field} {} SENSITIVE", verb(set))
            }
        }
    }
}

impl Display for Subscription {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "SUBSCRIPTION {} TO {}", self.name, self.relay)?;
        if self.delivery == DeliveryMode::Dropping {
            f.write_str(" DROPPING")?;
        }
        if let Some(rate) = self.sample_rate {
            write!(f, " BATCH SAMPLE RATE {}", print_float(rate))?;
        }
        print_where(f, " ", self.filter.as_ref())
    }
}

impl Display for Statement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let creation = |if_not_exists: &bool| {
            if *if_not_exists {
                "CREATE IF NOT EXISTS"
            } else {
                "CREATE"
            }
        };
        match self {
            Statement::CreateDomain {
                if_not_exists,
                name,
                pace,
            } => write!(
                f,
                "{} {}",
                creation(if_not_exists),
                print_domain(&name.text, *pace)
            ),
            Statement::CreateModel {
                if_not_exists,
                model,
            } => write!(f, "{} {model}", creation(if_not_exists)),
            Statement::Drop { kind, name } => write!(f, "DROP {} {name}", kind.keyword()),
            Statement::AlterRelay { name, changes } => {
                write!(f, "ALTER RELAY {name} {}", CommaSeparated(changes))
            }
            Statement::AlterSchema { name, changes } => {
                write!(f, "ALTER SCHEMA {name} {}", CommaSeparated(changes))
            }
            Statement::Use { domain } => write!(f, "USE {domain}"),
            Statement::ListDomains => f.write_str("LIST DOMAINS"),
            Statement::Start { origin, rate } => {
                f.write_str("START")?;
                match origin {
                    Some(StartAt::Now) => f.write_str(" AT NOW")?,
                    Some(StartAt::Instant(nanos)) => {
                        write!(f, " AT '{}'", print_timestamp(*nanos))?
                    }
                    None => (),
                }
                match rate {
                    Some(rate) => write!(f, " TIME RATE {}", print_float(*rate)),
                    None => Ok(()),
                }
            }
            Statement::Stop { limit } => match limit {
                None => f.write_str("STOP"),
                Some(StopLimit::Enforce(nanos)) => {
                    write!(f, "STOP ENFORCE AFTER {}", print_duration(*nanos))
                }
                Some(StopLimit::Cancel(nanos)) => {
                    write!(f, "STOP CANCEL AFTER {}", print_duration(*nanos))
                }
            },
            Statement::ShowCreate { kind, name } => {
                write!(f, "SHOW CREATE {} {name}", kind.keyword())
            }
            Statement::ShowClusterStatus => f.write_str("SHOW CLUSTER STATUS"),
            Statement::ShowState(show) => write!(f, "SHOW {show}"),
            Statement::ShowIngestors => f.write_str("SHOW INGESTORS"),
            Statement::ShowTransactions => f.write_str("SHOW TRANSACTIONS"),
            Statement::DescribeDomain => f.write_str("DESCRIBE DOMAIN"),
            Statement::ShowEmitters => f.write_str("SHOW EMITTERS"),
            Statement::Describe { kind, name } => write!(f, "DESCRIBE {} {name}", kind.keyword()),
            Statement::DescribeTransaction { id, operation } => {
                f.write_str("DESCRIBE TRANSACTION")?;
                if let Some(id) = id {
                    write!(f, " {}", quote(id))?;
                }
                match operation {
                    Some(operation) => write!(f, " OPERATION {operation}"),
                    None => Ok(()),
                }
            }
            Statement::Begin => f.write_str("BEGIN"),
            Statement::Commit => f.write_str("COMMIT"),
            Statement::Revert => f.write_str("REVERT"),
            Statement::CreateSubscription(subscription) => write!(f, "CREATE {subscription}"),
            Statement::DeleteSubscription { name } => write!(f, "DELETE SUBSCRIPTION {name}"),
            Statement::AttachDomainClock => f.write_str("ATTACH DOMAIN CLOCK"),
            Statement::DetachDomainClock => f.write_str("DETACH DOMAIN CLOCK"),
            Statement::UploadResource { name, directory } => {
                write!(f, "UPLOAD RESOURCE {name} VERSION {}", quote(directory))
            }
            Statement::Backup {
                scope,
                path,
                resources,
                cut,
            } => {
                match scope {
                    BackupScope::Cluster => f.write_str("BACKUP CLUSTER")?,
                    BackupScope::Domain(None) => f.write_str("BACKUP DOMAIN")?,
                    BackupScope::Domain(Some(name)) => write!(f, "BACKUP DOMAIN {name}")?,
                }
                write!(f, " TO {}", quote(path))?;
                if !resources {
                    f.write_str(" WITHOUT RESOURCES")?;
                }
                match cut {
                    Cut::Paused { timeout: None } => Ok(()),
                    Cut::Paused {
                        timeout: Some(nanos),
                    } => write!(f, " TIMEOUT {}", print_duration(*nanos)),
                    Cut::WithoutPause => f.write_str(" WITHOUT PAUSE"),
                    Cut::WithoutState => f.write_str(" WITHOUT STATE"),
                }
            }
            Statement::Restore {
                scope,
                path,
                resume,
                existing_user,
                dry_run,
                without,
            } => {
                match scope {
                    RestoreScope::Cluster => f.write_str("RESTORE CLUSTER")?,
                    RestoreScope::Domain { name, rename } => {
                        write!(f, "RESTORE DOMAIN {name}")?;
                        if let Some(rename) = rename {
                            write!(f, " AS {rename}")?;
                        }
                    }
                }
                write!(f, " FROM {}", quote(path))?;
                if *resume {
                    f.write_str(" RESUME")?;
                }
                match existing_user {
                    ExistingUser::Fail => (),
                    ExistingUser::Skip => f.write_str(" ON EXISTING USER SKIP")?,
                    ExistingUser::Replace => f.write_str(" ON EXISTING USER REPLACE")?,
                }
                if *dry_run {
                    f.write_str(" DRY RUN")?;
                }
                match without {
                    None => Ok(()),
                    Some(Omitted::State) => f.write_str(" WITHOUT STATE"),
                    Some(Omitted::SourceOffsets) => f.write_str(" WITHOUT SOURCE OFFSETS"),
                }
            }
        }
    }
}

/// Returns the precedence of the outermost operator. Operands with a lower one need parentheses.
fn precedence(expr: &Expr) -> u8 {
    match &expr.kind {
        ExprKind::Or(_) => 1,
        ExprKind::And(_) => 2,
        ExprKind::Binary { op, .. } => match op {
            BinaryOp::Add | BinaryOp::Subtract => 5,
            BinaryOp::Multiply | BinaryOp::Divide => 6,
            _ => 4,
        },
        ExprKind::In { .. } | ExprKind::Between { .. } => 4,
        ExprKind::Not(_) | ExprKind::Negate(_) => 7,
        _ => 8,
    }
}

fn chain(f: &mut Formatter<'_>, operands: &[Expr], keyword: &str, at_least: u8) -> Result {
    for (index, expr) in operands.iter().enumerate() {
        if index > 0 {
            write!(f, " {keyword} ")?;
        }
        operand(f, expr, at_least)?;
    }
    Ok(())
}

fn operand(f: &mut Formatter<'_>, expr: &Expr, at_least: u8) -> Result {
    if precedence(expr) < at_least {
        write!(f, "({expr})")
    } else {
        expr.fmt(f)
    }
}

impl Display for Expr {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match &self.kind {
            ExprKind::Null => f.write_str("NULL"),
            ExprKind::Bool(true) => f.write_str("TRUE"),
            ExprKind::Bool(false) => f.write_str("FALSE"),
            ExprKind::Integer(value) => write!(f, "{value}"),
            ExprKind::Float(value) => f.write_str(&print_float(*value)),
            ExprKind::Text(value) => f.write_str(&quote(value)),
            ExprKind::Duration(nanos) => f.write_str(&print_duration(*nanos)),
            ExprKind::Field { source, name } => {
                f.write_str(match source {
                    Source::Bare => "",
                    Source::Input => "input.",
                    Source::Message => "message.",
                    Source::Output => "output.",
                    Source::Error => "error.",
                })?;
                f.write_str(&quote_field(name, *source != Source::Bare))
            }
            ExprKind::Call {
                function,
                arguments,
            } => write!(f, "{}({})", function.name(), CommaSeparated(arguments)),
            ExprKind::Cast { operand: inner, to } => {
                operand(f, inner, 8)?;
                write!(f, " AS {}", to.keyword())
            }
            ExprKind::Or(operands) => chain(f, operands, "OR", 2),
            ExprKind::And(operands) => chain(f, operands, "AND", 3),
            ExprKind::Not(inner) => {
                f.write_str("NOT ")?;
                operand(f, inner, 7)
            }
            ExprKind::Negate(inner) => {
                f.write_char('-')?;
                operand(f, inner, 7)
            }
            ExprKind::In {
                operand: inner,
                items,
                negated,
            } => {
                operand(f, inner, 5)?;
                let not = if *negated { " NOT" } else { "" };
                write!(f, "{not} IN ({})", CommaSeparated(items))
            }
            ExprKind::Between { operands, negated } => {
                let [value, bounds @ ..] = operands.as_ref();
                operand(f, value, 5)?;
                f.write_str(if *negated {
                    " NOT BETWEEN "
                } else {
                    " BETWEEN "
                })?;
                chain(f, bounds, "AND", 5)
            }
            ExprKind::Binary { op, left, right } => {
                let level = precedence(self);
                // All operators group to the left, but chained comparisons are hard to read.
                operand(f, left, if op.is_comparison() { level + 1 } else { level })?;
                write!(f, " {} ", op.text())?;
                operand(f, right, level + 1)
            }
        }
    }
}
