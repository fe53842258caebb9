//! Validation of tables whose fields constrain each other (F-4), one function per table.

use std::collections::HashSet;
use std::hash::Hash;

use crate::types;
use crate::violation::{Violation, ViolationKind};

pub(crate) fn refused(location: &str, problem: &str) -> Violation {
    Violation::of_value(ViolationKind::Invalid, location, problem)
}

fn strictly_ascending<T: PartialOrd>(values: impl Iterator<Item = T> + Clone) -> bool {
    values
        .clone()
        .zip(values.skip(1))
        .all(|(previous, next)| previous < next)
}

fn unique<T: Eq + Hash>(mut values: impl Iterator<Item = T>) -> bool {
    let mut seen = HashSet::new();
    values.all(|value| seen.insert(value))
}

fn require(condition: bool, location: &str, problem: &str) -> Result<(), Violation> {
    if condition {
        Ok(())
    } else {
        Err(refused(location, problem))
    }
}

pub(crate) fn source_span(value: &types::SourceSpan) -> Result<(), Violation> {
    require(
        value.start <= value.end,
        "SourceSpan",
        "ends before it starts",
    )
}

pub(crate) fn operation_range(value: &types::OperationRange) -> Result<(), Violation> {
    require(
        value.first != 0 && value.first <= value.last,
        "OperationRange",
        "is not a range of operation numbers",
    )
}

pub(crate) fn paced_domain_clock(value: &types::PacedDomainClock) -> Result<(), Violation> {
    require(
        value.time_rate.is_finite() && value.time_rate > 0.0,
        "PacedDomainClock.time_rate",
        "is not positive and finite",
    )
}

pub(crate) fn producer_opened(value: &types::ProducerOpened) -> Result<(), Violation> {
    retry_and_credit(
        "ProducerOpened",
        (value.retry_backoff_nanos, value.retry_max_backoff_nanos),
        (value.max_batch_bytes, value.granted_bytes),
    )
}

pub(crate) fn emitter_opened(value: &types::EmitterOpened) -> Result<(), Violation> {
    retry_and_credit(
        "EmitterOpened",
        (value.retry_backoff_nanos, value.retry_max_backoff_nanos),
        (value.max_batch_bytes, value.granted_bytes),
    )
}

fn retry_and_credit(
    location: &str,
    backoff: (u64, u64),
    bytes: (u64, u64),
) -> Result<(), Violation> {
    require(
        backoff.0 <= backoff.1,
        location,
        "has a maximum backoff below its initial backoff",
    )?;
    require(
        bytes.0 <= bytes.1,
        location,
        "has a batch size limit above the granted bytes",
    )
}

pub(crate) fn transaction_status(value: &types::TransactionStatus) -> Result<(), Violation> {
    require(
        value.applied_operations <= value.accepted_operations,
        "TransactionStatus",
        "has applied more operations than it accepted",
    )
}

pub(crate) fn backup_cut(value: &types::BackupCut) -> Result<(), Violation> {
    let location = "BackupCut";
    if value.kind == types::BackupCutKind::Quiesced {
        let ordered = match (value.engaged_at, value.released_at) {
            (Some(engaged), Some(released)) => engaged <= released,
            _ => false,
        };
        return require(
            ordered,
            location,
            "is quiesced without an ordered pair of times",
        );
    }
    let counters = [
        value.buffered_records,
        value.buffered_bytes,
        value.dropped_records,
        value.rejected_records,
    ];
    require(
        value.engaged_at.is_none() && value.released_at.is_none() && counters == [0; 4],
        location,
        "has times or counters but is not quiesced",
    )
}

pub(crate) fn backup_archive_summary(value: &types::BackupArchiveSummary) -> Result<(), Violation> {
    require(
        strictly_ascending(value.domains.iter().map(|domain| &domain.domain)),
        "BackupArchiveSummary.domains",
        "do not ascend by name",
    )
}

pub(crate) fn restore_step_report(value: &types::RestoreStepReport) -> Result<(), Violation> {
    require(
        value.domain.is_none() == (value.kind == types::RestoreStepKind::Users),
        "RestoreStepReport.domain",
        "must be absent exactly for users",
    )
}

pub(crate) fn restore_report(value: &types::RestoreReport) -> Result<(), Violation> {
    require(
        value.mode == types::RestoreMode::DryRun
            || value
                .domains
                .iter()
                .all(|domain| domain.planned_models.is_none()),
        "RestoredDomain.planned_models",
        "is present though nothing was planned",
    )
}

pub(crate) fn resource_description(value: &types::ResourceDescription) -> Result<(), Violation> {
    require(
        strictly_ascending(value.versions.iter().map(|version| version.version)),
        "ResourceDescription.versions",
        "do not ascend",
    )
}

pub(crate) fn quiesce_subgraph(value: &types::QuiesceSubgraph) -> Result<(), Violation> {
    require(
        unique(value.nodes.iter().map(|node| &node.coverage)),
        "QuiesceSubgraph.nodes",
        "name one coverage twice",
    )?;
    require(
        unique(value.gate_boundaries.iter().map(|gate| &gate.boundary)),
        "QuiesceSubgraph.gate_boundaries",
        "name one boundary twice",
    )
}

pub(crate) fn transaction_impact_report(
    value: &types::TransactionImpactReport,
) -> Result<(), Violation> {
    let (Some(operations), Some(steps)) = (&value.operations.0, &value.execution_steps.0) else {
        return Ok(());
    };
    require(
        (1u64..)
            .zip(operations)
            .all(|(number, operation)| operation.number == number),
        "TransactionImpactReport.operations",
        "are not numbered from 1",
    )?;
    let mut covered_count = Some(0u64);
    for step in steps {
        let next = covered_count.and_then(|last| last.checked_add(1));
        covered_count = (next == Some(step.operations.first)).then_some(step.operations.last);
    }
    require(
        covered_count == u64::try_from(operations.len()).ok(),
        "TransactionImpactReport.execution_steps",
        "do not partition the operations",
    )
}
