//! Warns of certificates that are about to expire.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use ureq::tls::{PemItem, parse_pem};
use yasna::Tag;

/// How long before a certificate expires the warning begins.
pub(super) const EXPIRY_WARNING_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);

/// Returns the end of a certificate's validity: its field `notAfter` (RFC 5280, section 4.1).
fn parse_expiry_time(der: &[u8]) -> Option<Timestamp> {
    let parse_sequence = |der: &[u8]| {
        yasna::parse_der(der, |reader| {
            reader.collect_sequence_of(|field| field.read_der())
        })
        .ok()
    };
    let tbs_certificate_fields = parse_sequence(parse_sequence(der)?.first()?)?;
    let parse_tagged_value =
        |der: &Vec<u8>| yasna::parse_der(der, |reader| reader.read_tagged_der()).ok();
    // In an X.509 certificate, the validity follows an optional version, the serial number, the
    // signature algorithm and the issuer.
    let has_version = parse_tagged_value(tbs_certificate_fields.first()?)?.tag() == Tag::context(0);
    let not_after = parse_tagged_value(
        parse_sequence(tbs_certificate_fields.get(3 + usize::from(has_version))?)?.get(1)?,
    )?;
    let text = std::str::from_utf8(not_after.value()).ok()?;
    let century = match text.len() {
        13 if text < "50" => "20",
        13 => "19",
        _ => "",
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{text}")).ok()?;
    TimeZone::UTC.to_timestamp(time).ok()
}

fn expiry_times(pem: &[u8]) -> impl Iterator<Item = Timestamp> {
    parse_pem(pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => parse_expiry_time(certificate.der()),
        _ => None,
    })
}

/// Warns unless each certificate of the client's chain, and at least one of the CAs, stays valid
/// for `warning_period`.
pub(super) fn warning(
    ca_pem: Option<&[u8]>,
    client_pem: Option<&[u8]>,
    now: Timestamp,
    warning_period: SignedDuration,
) -> Option<String> {
    let ca_expiry = ca_pem
        .and_then(|pem| expiry_times(pem).max())
        .map(|expires_at| (expires_at, "CA"));
    let client_expiry = client_pem
        .and_then(|pem| expiry_times(pem).min())
        .map(|expires_at| (expires_at, "client"));
    let (expires_at, certificate_kind) = ca_expiry.into_iter().chain(client_expiry).min()?;
    let verb = if expires_at < now {
        "expired"
    } else {
        "expires"
    };
    (now.duration_until(expires_at) < warning_period).then(|| {
        format!(
            "the {certificate_kind} certificate for etcd {verb} on {}; `failover enable automatic` renews those that it has issued",
            expires_at.strftime("%F")
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn certificate_expiring_in(year: i32) -> String {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 3, 1);
        params
            .self_signed(&rcgen::KeyPair::generate().unwrap())
            .unwrap()
            .pem()
    }

    #[test]
    fn a_warning_begins_thirty_days_before_the_ca_or_client_certificate_expires() {
        let warning_on = |ca: &str, client: &str, day: &str| {
            let now = format!("{day}T00:00:00Z").parse().unwrap();
            warning(
                Some(ca.as_bytes()),
                Some(client.as_bytes()),
                now,
                EXPIRY_WARNING_PERIOD,
            )
            .unwrap_or_default()
        };
        // From 2050 on, a certificate stores its times with a four-digit year.
        let (early, late) = (certificate_expiring_in(2031), certificate_expiring_in(2060));
        assert_eq!(warning_on(&late, &early, "2031-01-29"), "");
        assert!(
            warning_on(&late, &early, "2031-01-31")
                .contains("client certificate for etcd expires on 2031-03-01")
        );
        assert!(
            warning_on(&early, &late, "2031-03-02")
                .contains("CA certificate for etcd expired on 2031-03-01")
        );
        assert_eq!(warning_on(&(early + &late), &late, "2059-01-01"), "");
        assert!(warning_on("no PEM", &late, "2060-02-20").contains("2060-03-01"));
    }
}
