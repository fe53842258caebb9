//! Round-trips every sample and violates every field constraint.

use std::collections::HashSet;

use nervix_wire::types::*;
use nervix_wire::{
    decode_client, decode_server, encode_client, encode_server, Dialect, Frame, ProtocolVersion,
};

use super::layout::SCHEMA;
use super::samples::{set_protocol, Sample};
use super::walk::{follow, mutations, possible_defects, slot, Defect};
use super::Message;

// rule: F-1, F-2, F-4
#[test]
fn all_samples_round_trip() {
    for (root, identifier) in &SCHEMA.roots {
        for protocol in ProtocolVersion::ALL {
            set_protocol(protocol);
            let identifier = match *root {
                "ServerMessage" => protocol.identifier().as_bytes(),
                _ => identifier,
            };
            for (number, message) in Message::samples(root).enumerate() {
                let bytes = message.encode().unwrap();
                assert_eq!(&bytes[4..8], identifier, "{root} {number}");
                let frame = Frame::copy_from(&bytes).in_dialect(Dialect::new(protocol));
                let decoded = Message::decode(root, &frame);
                assert_eq!(
                    decoded.as_ref(),
                    Ok(&message),
                    "{protocol:?} {root} {number}"
                );
            }
        }
    }
}

// rule: F-3, F-4
#[test]
fn constraint_violations_are_rejected() {
    for (root, _) in &SCHEMA.roots {
        let mut tested_defects: HashSet<Defect> = HashSet::new();
        for message in Message::samples(root) {
            let bytes = message.encode().unwrap();
            for mutation in mutations(&bytes, root) {
                if !tested_defects.insert(mutation.defect.clone()) {
                    continue;
                }
                let mutated_frame = Frame::copy_from(&mutation.apply(&bytes));
                let decode_result = Message::decode(root, &mutated_frame);
                assert!(
                    decode_result.is_err(),
                    "{root} with {:?} was read as {decode_result:?}",
                    mutation.defect
                );
            }
        }
        let mut missed: Vec<Defect> = possible_defects(root)
            .difference(&tested_defects)
            .cloned()
            .collect();
        missed.sort();
        assert_eq!(missed, [], "defects of {root} that no sample could have");
    }
}

// rule: F-4
#[test]
fn violation_names_rule_and_field() {
    let message = ServerMessage {
        body: ServerBody::ServerNotice(ServerNotice {
            level: NoticeLevel::Info,
            message: "hello".into(),
            kind: None,
            error: None,
        }),
    };
    let bytes = encode_server(&message).unwrap();
    let violation_for = |defect: &str| {
        let mutation = mutations(&bytes, "ServerMessage")
            .into_iter()
            .find(|mutation| mutation.defect.label == defect)
            .unwrap();
        decode_server(&Frame::copy_from(&mutation.apply(&bytes))).unwrap_err()
    };
    let violation = violation_for("the value past its last");
    assert_eq!(violation.rule(), "F-4");
    assert_eq!(
        violation.to_string(),
        "ServerNotice.level has the undeclared value 3 (F-4)"
    );
    let violation = violation_for("the member past its last");
    assert_eq!(
        violation.message(),
        "ServerMessage.body has the undeclared member 17"
    );
    assert_eq!(
        violation_for("no member").message(),
        "ServerMessage.body holds nothing"
    );
}

fn command(position: Option<u64>) -> ClientMessage {
    ClientMessage {
        request_id: 1,
        progress_interval_ms: None,
        request: ClientRequest::CommandRequest(CommandRequest {
            query: "SHOW CLUSTER STATUS".into(),
            domain: None,
            execution_reference: "reference".into(),
            expected_transaction_position: position,
            expected_preview: None,
        }),
    }
}

// rule: F-5
#[test]
fn absent_position_differs_from_zero() {
    let bytes = |position| encode_client(&command(position)).unwrap();
    let on_the_wire = |bytes: &[u8]| {
        let root = follow(bytes, 0);
        let request = follow(bytes, slot(bytes, root, 8).unwrap());
        slot(bytes, request, 10).map(|offset| bytes[offset..offset + 8].to_vec())
    };
    assert_eq!(on_the_wire(&bytes(None)), None);
    assert_eq!(on_the_wire(&bytes(Some(0))), Some(vec![0; 8]));
    for position in [None, Some(0), Some(7)] {
        let decoded = decode_client(&Frame::copy_from(&bytes(position))).unwrap();
        assert_eq!(decoded, command(position));
    }
}

// rule: F-5
#[test]
fn required_scalar_keeps_zero() {
    let info = DomainInfo {
        domain: "d".into(),
        status: DomainStatus::Stopped,
        start_version: 0,
        pace: DomainPace::UnpacedDomain,
    };
    let message = ServerMessage {
        body: ServerBody::DomainsObserved(DomainsObserved {
            domains: vec![info],
        }),
    };
    let bytes = encode_server(&message).unwrap();
    assert_eq!(decode_server(&Frame::copy_from(&bytes)), Ok(message));
}

/// Encodes without checking and decodes, so that a value which breaks a rule reaches the decoder.
fn server(body: ServerBody) -> Result<ServerMessage, String> {
    let bytes = encode_server(&ServerMessage { body }).unwrap();
    decode_server(&Frame::copy_from(&bytes)).map_err(|violation| violation.message().to_owned())
}

fn reply(body: ReplyBody) -> Result<ServerMessage, String> {
    server(ServerBody::Reply(Reply {
        request_id: 1,
        body,
    }))
}

fn outcome(change: impl Fn(&mut CommandOutcome)) -> Result<ServerMessage, String> {
    let mut outcome = CommandOutcome::plain("reference", CommandDisposition::RequestFailed, "");
    change(&mut outcome);
    reply(ReplyBody::CommandOutcome(outcome))
}

// rule: F-4
#[test]
fn rejects_reversed_span() {
    let span = |start, end| {
        outcome(|outcome| {
            outcome.diagnostics = vec![Diagnostic {
                message: "unexpected token".into(),
                span: Some(SourceSpan { start, end }),
            }];
        })
    };
    assert!(span(12, 12).is_ok());
    assert_eq!(
        span(13, 12).unwrap_err(),
        "SourceSpan ends before it starts"
    );
}

// rule: F-4
#[test]
fn applied_cannot_exceed_accepted() {
    let status = |accepted_operations, applied_operations| {
        outcome(|outcome| {
            outcome.transaction = Some(TransactionStatus {
                transaction_id: "t".into(),
                domain: "d".into(),
                state: TransactionState::TransactionOpen,
                accepted_operations,
                applied_operations,
            });
        })
    };
    assert!(status(2, 2).is_ok());
    assert!(status(2, 3).unwrap_err().contains("applied more"));
}

// rule: F-4
#[test]
fn time_rate_is_positive_and_finite() {
    let clock = |time_rate| {
        server(ServerBody::DomainClockObserved(DomainClockObserved {
            domain: "d".into(),
            clock: DomainClockObservation {
                generation: 1,
                state: DomainClockObservedState::PacedDomainClock(PacedDomainClock {
                    period_nanos: 1,
                    skew_nanos: 0,
                    logical_origin_unix_nanos: -1,
                    utc_anchor_unix_nanos: 0,
                    time_rate,
                }),
            },
        }))
    };
    assert!(clock(0.25).is_ok());
    for rate in [0.0, -0.0, -1.0, f64::NAN, f64::INFINITY] {
        assert!(clock(rate).unwrap_err().contains("time_rate"), "{rate}");
    }
}

// rule: F-4
#[test]
fn validates_credit_and_backoff() {
    let producer = |change: &dyn Fn(&mut ProducerOpened)| {
        let mut opened = ProducerOpened::sample(0);
        change(&mut opened);
        reply(ReplyBody::OpenIngestorOutcome(OpenIngestorOutcome {
            disposition: OpenIngestorDisposition::ProducerOpened(opened),
            message: String::new(),
        }))
    };
    let emitter = |change: &dyn Fn(&mut EmitterOpened)| {
        let mut opened = EmitterOpened::sample(0);
        change(&mut opened);
        reply(ReplyBody::OpenEmitterOutcome(OpenEmitterOutcome {
            disposition: OpenEmitterDisposition::EmitterOpened(opened),
            message: String::new(),
        }))
    };
    assert!(producer(&|_| ()).is_ok());
    assert!(emitter(&|_| ()).is_ok());
    assert!(producer(&|v| (v.retry_backoff_nanos, v.retry_max_backoff_nanos) = (2, 1)).is_err());
    assert!(emitter(&|v| (v.retry_backoff_nanos, v.retry_max_backoff_nanos) = (2, 1)).is_err());
    assert!(producer(&|v| (v.max_batch_bytes, v.granted_bytes) = (2, 1)).is_err());
    assert!(emitter(&|v| (v.max_batch_bytes, v.granted_bytes) = (2, 1)).is_err());
}

// rule: F-4
#[test]
fn validates_backup_cut() {
    let cut = |kind, engaged_at, released_at, counter| {
        outcome(|outcome| {
            outcome.backup = Some(BackupArchiveSummary {
                domains: vec![BackupDomainSummary {
                    domain: "d".into(),
                    revision: 0,
                    cut: BackupCut {
                        kind,
                        engaged_at,
                        released_at,
                        buffered_records: 0,
                        buffered_bytes: 0,
                        dropped_records: 0,
                        rejected_records: counter,
                    },
                    sections: 0,
                    section_bytes: 0,
                }],
                ..BackupArchiveSummary::sample(0)
            });
        })
        .is_ok()
    };
    use BackupCutKind::{ConfigurationOnly, Live, Quiesced, Stopped};
    assert!(cut(Quiesced, Some(1), Some(1), 3));
    assert!(!cut(Quiesced, Some(2), Some(1), 0));
    assert!(!cut(Quiesced, Some(1), None, 0));
    assert!(!cut(Quiesced, None, None, 0));
    for kind in [Live, Stopped, ConfigurationOnly] {
        assert!(cut(kind, None, None, 0));
        assert!(!cut(kind, Some(1), Some(1), 0));
        assert!(!cut(kind, None, Some(1), 0));
        assert!(!cut(kind, None, None, 1));
    }
}

// rule: F-4
#[test]
fn domains_of_an_archive_ascend_strictly() {
    let archive = |names: &[&str]| {
        outcome(|outcome| {
            outcome.backup = Some(BackupArchiveSummary {
                domains: names
                    .iter()
                    .map(|name| BackupDomainSummary {
                        domain: (*name).into(),
                        ..BackupDomainSummary::sample(0)
                    })
                    .collect(),
                ..BackupArchiveSummary::sample(0)
            });
        })
        .is_ok()
    };
    assert!(archive(&["B", "a", "b"]));
    assert!(!archive(&["a", "a"]));
    assert!(!archive(&["a", "B"]));
}

// rule: F-4
#[test]
fn restore_step_requires_domain_except_for_users() {
    let step = |kind, domain: Option<&str>| {
        outcome(|outcome| {
            outcome.restore = Some(RestoreReport {
                steps: vec![RestoreStepReport {
                    kind,
                    domain: domain.map(str::to_owned),
                    outcome: RestoreStepOutcome::Applied,
                }],
                ..RestoreReport::sample(0)
            });
        })
        .is_ok()
    };
    assert!(step(RestoreStepKind::Users, None));
    assert!(!step(RestoreStepKind::Users, Some("d")));
    assert!(step(RestoreStepKind::CreateDomain, Some("d")));
    assert!(!step(RestoreStepKind::CreateDomain, None));
}

// rule: F-4
#[test]
fn models_are_planned_only_by_a_dry_run() {
    let restore = |mode| {
        outcome(|outcome| {
            outcome.restore = Some(RestoreReport {
                mode,
                domains: vec![RestoredDomain {
                    planned_models: Some(TransactionImpactReport::sample(0)),
                    ..RestoredDomain::sample(0)
                }],
                ..RestoreReport::sample(0)
            });
        })
        .is_ok()
    };
    assert!(restore(RestoreMode::DryRun));
    assert!(!restore(RestoreMode::Apply));
}

// rule: F-4
#[test]
fn versions_of_a_resource_ascend() {
    let resource = |versions: &[u64]| {
        outcome(|outcome| {
            outcome.resource = Some(ResourceDescription {
                versions: versions
                    .iter()
                    .map(|version| ResourceVersionDescription {
                        version: *version,
                        ..ResourceVersionDescription::sample(0)
                    })
                    .collect(),
                ..ResourceDescription::sample(0)
            });
        })
        .is_ok()
    };
    assert!(resource(&[1, 3]));
    assert!(!resource(&[3, 1]));
    assert!(!resource(&[1, 1]));
}

fn inspected(change: impl Fn(&mut TransactionImpactReport)) -> Result<ServerMessage, String> {
    let operation = OperationReport::sample(0);
    let step = ExecutionStepReport::sample(0);
    let mut report = TransactionImpactReport {
        operations: (1..=3)
            .map(|number| OperationReport {
                number,
                ..operation.clone()
            })
            .collect::<Vec<_>>()
            .into(),
        execution_steps: [(1, 1), (2, 3)]
            .map(|(first, last)| ExecutionStepReport {
                operations: OperationRange { first, last },
                ..step.clone()
            })
            .to_vec()
            .into(),
        ..TransactionImpactReport::sample(0)
    };
    change(&mut report);
    reply(ReplyBody::InspectionOutcome(InspectionOutcome {
        disposition: InspectionDisposition::TransactionInspected(TransactionInspected {
            transaction: TransactionStatus::sample(0),
            operation: None,
            report,
        }),
    }))
}

fn operations(report: &mut TransactionImpactReport) -> &mut Vec<OperationReport> {
    report.operations.0.as_mut().unwrap()
}

fn steps(report: &mut TransactionImpactReport) -> &mut Vec<ExecutionStepReport> {
    report.execution_steps.0.as_mut().unwrap()
}

// rule: F-4
#[test]
fn validates_operation_numbers() {
    assert!(inspected(|_| ()).is_ok());
    assert!(inspected(|report| operations(report)[1].number = 5).is_err());
    assert!(inspected(|report| steps(report)[1].operations.first = 3).is_err());
    assert!(inspected(|report| steps(report)[1].operations.last = 4).is_err());
    assert!(inspected(|report| steps(report).truncate(1)).is_err());
    assert!(inspected(|report| steps(report).reverse()).is_err());
    let range = |first, last| {
        inspected(|report| operations(report)[0].execution_step = OperationRange { first, last })
    };
    assert!(range(1, 1).is_ok());
    assert!(range(0, 1).is_err());
    assert!(range(2, 1).is_err());
}

// rule: F-4
#[test]
fn rejects_duplicates_in_pause() {
    let paused = |nodes: usize, gates: usize| {
        inspected(|report| {
            let scope = QuiesceSubgraph {
                domain: "d".into(),
                nodes: vec![AttributedNode::sample(0); nodes],
                gate_boundaries: vec![AttributedGateBoundary::sample(0); gates],
            };
            steps(report)[0].planned.pause =
                PauseRequirement::SubgraphPause(SubgraphPause { scope });
        })
        .is_ok()
    };
    assert!(paused(1, 1));
    assert!(!paused(2, 1));
    assert!(!paused(1, 2));
}
