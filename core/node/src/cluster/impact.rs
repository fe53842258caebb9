//! Transaction impact reports. Pauses and moves between nodes are not simulated.

use nervix_wire::types::{
    ActualStepImpact, AffectedTopology, ConfigurationChanged, ConfigurationCreated,
    ConfigurationDropped, ConfigurationImpact, ConfigurationTransition, DomainLifecycleAction,
    DomainLifecycleImpact, ExecutionStepOutcome, ExecutionStepReport, ImpactCompleteness,
    ImpactDiagnostic, ImpactDiagnosticKind, ImpactEffects, ImpactIncomplete, ImpactTopology,
    NodeRef, OperationRange, OperationReport, PauseRequirement, PlannedStepImpact,
    ResourceCatalogAction, ResourceCatalogImpact, TransactionFailed, TransactionImpactReport,
    TransactionOperation, TransactionPreviewIdentity, Unread,
};

use crate::cluster::transaction_store::{steps, Operation};

/// Builds the report for `operations`. `committed` is whether they took effect.
pub(crate) fn report(
    domain: &str,
    preview: TransactionPreviewIdentity,
    operations: &[Operation],
    failure: Option<&TransactionFailed>,
    committed: bool,
) -> TransactionImpactReport {
    let mut reports = Vec::new();
    let mut execution_steps = Vec::new();
    for (first, step) in steps(operations) {
        let numbered = || (first..).zip(step.iter().map(|entry| &entry.operation));
        let last = numbered().last().map_or(first, |(number, _)| number);
        let range = OperationRange { first, last };
        let failure = failure.filter(|failure| failure.failing_operation <= last);
        reports.extend(numbered().map(|(number, operation)| OperationReport {
            number,
            operation: operation.clone(),
            execution_step: range,
            completeness: completeness(failure),
            reasons: Vec::new(),
            contribution: effects(Some((number, operation))),
        }));
        // Only model statements share a step.
        let mut planned = effects(numbered().next());
        for other in numbered().skip(1) {
            planned
                .changed_configuration
                .extend(effects(Some(other)).changed_configuration);
        }
        execution_steps.push(ExecutionStepReport {
            operations: range,
            planned: PlannedStepImpact {
                completeness: completeness(failure),
                pause: PauseRequirement::NoPause,
                effects: planned.clone(),
            },
            actual: ActualStepImpact {
                outcome: if committed {
                    ExecutionStepOutcome::StepApplied
                } else {
                    ExecutionStepOutcome::StepUnattempted
                },
                quiescence: Vec::new(),
                effects: if committed { planned } else { effects(None) },
            },
        });
    }
    TransactionImpactReport {
        domain: domain.to_owned(),
        position: preview.position,
        planning_basis: preview.planning_basis,
        completeness: completeness(failure),
        operations: reports.into(),
        execution_steps: execution_steps.into(),
    }
}

fn completeness(failure: Option<&TransactionFailed>) -> ImpactCompleteness {
    failure.map_or(ImpactCompleteness::ImpactComplete, |failure| {
        ImpactCompleteness::ImpactIncomplete(ImpactIncomplete {
            diagnostics: vec![ImpactDiagnostic {
                kind: ImpactDiagnosticKind::Planning,
                operation: Some(failure.failing_operation),
                message: failure.error.clone(),
            }],
        })
    })
}

/// Returns the lines of DESCRIBE TRANSACTION that follow the planning basis.
pub(crate) fn describe(
    operations: &[Operation],
    selected: Option<u64>,
    committed: bool,
) -> Vec<String> {
    let mut lines = vec!["quiesce level: DYNAMIC\npause: NO_PAUSE".to_owned()];
    let mut step_lines = Vec::new();
    let outcome = if committed { "APPLIED" } else { "UNATTEMPTED" };
    for (first, step) in steps(operations) {
        let last = (first..).take(step.len()).last().unwrap_or(first);
        if selected.is_some_and(|selected| !(first..=last).contains(&selected)) {
            continue;
        }
        let range = if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        };
        step_lines.push(format!(
            "execution step {range}: planned DYNAMIC, actual DYNAMIC, outcome {outcome}"
        ));
        step_lines.push("  pause: NO_PAUSE".to_owned());
        for (number, operation) in (first..).zip(step) {
            let (name, subject, change) = describe_operation(&operation.operation);
            if selected.is_none_or(|selected| selected == number) {
                lines.push(format!("operation {number}: {name} {subject}"));
                lines.push(format!("  execution step: {range}"));
                lines.extend(change.map(|change| {
                    format!("  reason: CONFIGURATION {subject} aspect=ENTITY_{change}")
                }));
            }
            step_lines.extend(change.map(|change| {
                format!("  effect: configuration {change} {subject} operations={number}")
            }));
        }
    }
    lines.extend(step_lines);
    lines
}

/// Returns an operation's name, subject and kind of model change, as printed in a report.
fn describe_operation(
    operation: &TransactionOperation,
) -> (&'static str, String, Option<&'static str>) {
    use TransactionOperation as Op;
    let model = |node: &NodeRef| format!("kind={:?} name={}", node.kind, node.name).to_lowercase();
    match operation {
        Op::CreateConfigurationOperation(operation) => (
            "CREATE_CONFIGURATION",
            model(&operation.node),
            Some("CREATED"),
        ),
        Op::AlterConfigurationOperation(operation) => (
            "ALTER_CONFIGURATION",
            model(&operation.node),
            Some("CHANGED"),
        ),
        Op::DropConfigurationOperation(operation) => (
            "DROP_CONFIGURATION",
            model(&operation.node),
            Some("DROPPED"),
        ),
        Op::CreateResourceOperation(operation) => (
            "CREATE_RESOURCE",
            format!("resource={}", operation.resource),
            None,
        ),
        Op::StartDomainOperation(operation) => {
            ("START_DOMAIN", format!("domain={}", operation.domain), None)
        }
        Op::StopDomainOperation(operation) => {
            ("STOP_DOMAIN", format!("domain={}", operation.domain), None)
        }
        other => ("OTHER", format!("{other:?}"), None),
    }
}

/// Returns an operation's effects, which are empty for `None`.
fn effects(operation: Option<(u64, &TransactionOperation)>) -> ImpactEffects {
    let empty_topology = || ImpactTopology {
        nodes: Vec::new(),
        edges: Vec::new(),
    };
    let mut effects = ImpactEffects {
        changed_configuration: Vec::new(),
        topology: AffectedTopology {
            before: empty_topology(),
            after: empty_topology(),
        },
        ownership_moves: Vec::new(),
        lifecycle: Vec::new().into(),
        activations: Vec::new(),
        rebuilds: Vec::new(),
        state_resets: Vec::new(),
        force_flushes: Vec::new(),
        resource_catalog: Vec::new(),
        resource_bindings: Vec::new(),
    };
    let Some((number, operation)) = operation else {
        return effects;
    };
    let operations = vec![number];
    let transition = match operation {
        TransactionOperation::CreateConfigurationOperation(operation) => {
            let node = operation.node.clone();
            ConfigurationTransition::ConfigurationCreated(ConfigurationCreated { node })
        }
        TransactionOperation::AlterConfigurationOperation(operation) => {
            let node = operation.node.clone();
            ConfigurationTransition::ConfigurationChanged(ConfigurationChanged { node })
        }
        TransactionOperation::DropConfigurationOperation(operation) => {
            let node = operation.node.clone();
            ConfigurationTransition::ConfigurationDropped(ConfigurationDropped { node })
        }
        TransactionOperation::StartDomainOperation(operation) => {
            effects.lifecycle = Unread::from(vec![DomainLifecycleImpact {
                domain: operation.domain.clone(),
                action: DomainLifecycleAction::Start,
                operations,
            }]);
            return effects;
        }
        TransactionOperation::StopDomainOperation(operation) => {
            effects.lifecycle = Unread::from(vec![DomainLifecycleImpact {
                domain: operation.domain.clone(),
                action: DomainLifecycleAction::Stop,
                operations,
            }]);
            return effects;
        }
        TransactionOperation::CreateResourceOperation(operation) => {
            effects.resource_catalog.push(ResourceCatalogImpact {
                resource: operation.resource.clone(),
                action: ResourceCatalogAction::Create,
                operations,
            });
            return effects;
        }
        _ => return effects,
    };
    effects.changed_configuration.push(ConfigurationImpact {
        transition,
        operations,
    });
    effects
}
