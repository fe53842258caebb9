//! Required fields of a listed domain.

use nervix_wire::types::*;
use nervix_wire::{decode_server, encode_server, Frame};

use super::walk::{follow, slot};

/// The offset of the only domain table in a DomainsObserved frame.
fn only_domain(bytes: &[u8]) -> usize {
    let body = follow(bytes, slot(bytes, follow(bytes, 0), 6).unwrap());
    let vector = follow(bytes, slot(bytes, body, 4).unwrap());
    follow(bytes, vector + 4)
}

// rule: F-1, F-4, W-4a
#[test]
fn domain_requires_start_version_and_status() {
    let domain = DomainInfo {
        domain: "d".into(),
        status: DomainStatus::Running,
        pace: DomainPace::UnpacedDomain,
        start_version: 0x0102,
    };
    let domains = vec![domain];
    let body = ServerBody::DomainsObserved(DomainsObserved { domains });
    let valid_frame = encode_server(&ServerMessage { body }).unwrap();
    let domain = only_domain(&valid_frame);
    let version = slot(&valid_frame, domain, 12).expect("the last field");
    assert_eq!(valid_frame[version..version + 8], 0x0102u64.to_le_bytes());
    let vtable_offset = i32::from_le_bytes(valid_frame[domain..domain + 4].try_into().unwrap());
    let vtable = usize::try_from(domain as i64 - i64::from(vtable_offset)).unwrap();
    for field in [6, 12] {
        let mut absent = valid_frame.clone();
        absent[vtable + field..vtable + field + 2].fill(0);
        let violation = decode_server(&Frame::copy_from(&absent)).unwrap_err();
        assert_eq!(violation.rule(), "F-4");
    }
}
