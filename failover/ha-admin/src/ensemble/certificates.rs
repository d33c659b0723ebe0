//! The certificate authority of an etcd that `enable automatic` sets up.

use std::net::IpAddr;

use ha_failover::Result;

/// A certificate and its key, in PEM.
#[derive(Clone, Default)]
pub(crate) struct Identity {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

/// What one run issues.
#[derive(Clone, Default)]
pub(crate) struct Certificates {
    pub(crate) ca: Identity,
    pub(crate) client: Identity,
    /// One for each address, in their order.
    pub(crate) members: Vec<Identity>,
}

/// Issues certificates that last five years. Without `ca`, it creates one that lasts fifty.
#[cfg(feature = "etcd")]
pub(crate) fn issue(ca: Option<Identity>, addresses: &[IpAddr]) -> Result<Certificates> {
    use std::time::{Duration, SystemTime};

    use rcgen::{
        BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
        IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
    };

    use crate::base::error::Context;

    // They are valid from long ago, whatever the clocks say. etcd's gateway rejects a common name once it has users.
    let template = |role: &str, years: u64| {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, format!("ha-failover {role}"));
        params.not_after = (SystemTime::now() + Duration::from_secs(years * 365 * 86_400)).into();
        params
    };
    // Not the default, P-384: etcd has no fast code for it, and its members open new connections all the time.
    let generate = || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256);
    let issue = || -> Result<_, rcgen::Error> {
        let mut params = template("CA", 50);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = ca
            .as_ref()
            .map_or_else(generate, |ca| KeyPair::from_pem(&ca.key))?;
        let ca = match ca {
            Some(ca) => ca,
            None => Identity {
                certificate: params.self_signed(&key)?.pem(),
                key: key.serialize_pem(),
            },
        };
        let issuer = Issuer::new(params, key);
        let leaf = |role, address: Option<&IpAddr>| {
            let (mut params, key) = (template(role, 5), generate()?);
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            params
                .extended_key_usages
                .extend(address.map(|_| ExtendedKeyUsagePurpose::ServerAuth));
            params
                .subject_alt_names
                .extend(address.copied().map(SanType::IpAddress));
            Ok(Identity {
                certificate: params.signed_by(&key, &issuer)?.pem(),
                key: key.serialize_pem(),
            })
        };
        let members = addresses
            .iter()
            .map(|address| leaf("member", Some(address)))
            .collect::<Result<_, rcgen::Error>>()?;
        Ok(Certificates {
            ca,
            client: leaf("client", None)?,
            members,
        })
    };
    issue().context("cannot issue the certificates for etcd")
}

#[cfg(not(feature = "etcd"))]
pub(crate) fn issue(_: Option<Identity>, _: &[IpAddr]) -> Result<Certificates> {
    Err(crate::base::error::without_etcd())
}

#[cfg(all(test, feature = "etcd"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    #[test]
    fn issued_certificates_have_p256_keys() {
        let all = super::issue(None, &[[10, 0, 0, 1].into()]).unwrap();
        for identity in [&all.ca, &all.client, &all.members[0]] {
            let key = rcgen::KeyPair::from_pem(&identity.key).unwrap();
            assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    }
}
