//! Facts about one X.509 certificate of any version: its dates, its purposes, its names, its signatures.

use std::net::IpAddr;

use rustls::pki_types::{ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::Version;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::{rfc4519, rfc5280};
use x509_cert::der::{AnyRef, Decode, Encode, EncodeValue, Reader, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName,
};
use x509_cert::spki::AlgorithmIdentifierOwned;

#[derive(Debug)]
pub(super) struct Certificate {
    pub der: Vec<u8>,
    signature: Vec<u8>,
    fields: x509_cert::TbsCertificate,
    constraints: Option<BasicConstraints>,
    usage: Option<KeyUsage>,
    purposes: Option<ExtendedKeyUsage>,
    names: Vec<GeneralName>,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, Error> {
        let parse = || -> x509_cert::der::Result<Self> {
            let whole = x509_cert::Certificate::from_der(der)?;
            let fields = whole.tbs_certificate().clone();
            Ok(Self {
                der: der.to_vec(),
                signature: whole.signature().raw_bytes().to_vec(),
                constraints: fields.get_extension()?.map(|(_, found)| found),
                usage: fields.get_extension()?.map(|(_, found)| found),
                purposes: fields.get_extension()?.map(|(_, found)| found),
                names: fields
                    .get_extension::<SubjectAltName>()?
                    .map_or_default(|(_, found)| found.0),
                fields,
            })
        };
        parse().map_err(|_| CertificateError::BadEncoding.into())
    }

    /// Its `SubjectPublicKeyInfo`, encoded.
    pub fn public_key(&self) -> Result<Vec<u8>, Error> {
        let key = self.fields.subject_public_key_info().to_der();
        key.map_err(|_| CertificateError::BadEncoding.into())
    }

    pub fn check_dates(&self, now: UnixTime) -> Result<(), Error> {
        let validity = self.fields.validity();
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            Err(CertificateError::NotValidYet.into())
        } else if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            Err(CertificateError::Expired.into())
        } else {
            Ok(())
        }
    }

    pub fn is_self_issued(&self) -> bool {
        self.fields.subject() == self.fields.issuer()
    }

    /// Whether this file understands every restriction that the certificate carries, and these allow
    /// it in the chain of a TLS server.
    pub fn is_simple(&self) -> bool {
        let known =
            [BasicConstraints::OID, KeyUsage::OID, ExtendedKeyUsage::OID, SubjectAltName::OID];
        let is_understood = self.fields.extensions().into_iter().flatten().all(|extension| {
            known.contains(&extension.extn_id)
                || !extension.critical && extension.extn_id != NameConstraints::OID
        });
        let is_for_servers =
            |purposes: &ExtendedKeyUsage| purposes.0.contains(&rfc5280::ID_KP_SERVER_AUTH);
        is_understood && self.purposes.as_ref().is_none_or(is_for_servers)
    }

    /// Whether its key may be used in a handshake.
    pub fn may_serve(&self) -> bool {
        self.usage.is_none_or(|usage| {
            usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
        })
    }

    /// Whether it is an authority that may have `below` other authorities between itself and a server.
    /// Version 1 cannot say so, and counts as one only if it is trusted and has issued itself.
    pub fn may_sign(&self, below: u8, is_trusted: bool) -> bool {
        let is_authority = match &self.constraints {
            Some(limits) => limits.ca && limits.path_len_constraint.is_none_or(|n| below <= n),
            None if self.fields.version() == Version::V1 => is_trusted && self.is_self_issued(),
            None => is_trusted && self.usage.is_some(),
        };
        is_authority && self.usage.is_none_or(|usage| usage.key_cert_sign())
    }

    pub fn has_signed(
        &self,
        other: &Self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        // The signature covers the bytes as they were sent, which a new encoding might not reproduce.
        let signed = AnyRef::from_der(&other.der)
            .and_then(|whole| SliceReader::new(whole.value())?.tlv_bytes());
        let Ok(signed) = signed else { return false };
        self.fields.subject() == other.fields.issuer()
            && algorithms.iter().any(|algorithm| {
                is_algorithm(other.fields.signature(), &algorithm.signature_alg_id())
                    && self.verifies(*algorithm, signed, &other.signature)
            })
    }

    /// Whether `signature` of `message` was made with this certificate's key.
    pub fn verifies(
        &self,
        algorithm: &dyn SignatureVerificationAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let key = self.fields.subject_public_key_info();
        let bytes = key.subject_public_key.raw_bytes();
        is_algorithm(&key.algorithm, &algorithm.public_key_alg_id())
            && algorithm.verify_signature(bytes, message, signature).is_ok()
    }

    /// Checks that it names `host`. As in `libpq`, the first common name counts unless there is an
    /// alternative name of the host's own kind, name or address.
    pub fn check_name(&self, host: &ServerName<'_>) -> Result<(), Error> {
        let (mut names, mut has_own_kind) = (Vec::new(), false);
        let is_address = matches!(host, ServerName::IpAddress(_));
        for name in &self.names {
            match name {
                GeneralName::DnsName(name) => names.push(name.to_string()),
                GeneralName::IpAddress(bytes) => names.extend(address(bytes.as_bytes())),
                _ => continue,
            }
            has_own_kind |= is_address == matches!(name, GeneralName::IpAddress(_));
        }
        let mut subject = self.fields.subject().iter();
        let common = subject.find(|part| part.oid == rfc4519::CN).filter(|_| !has_own_kind);
        names.extend(common.map(|name| String::from_utf8_lossy(name.value.value()).into_owned()));
        if names.iter().any(|name| name_matches(name, &host.to_str())) {
            return Ok(());
        }
        let expected = host.to_owned();
        Err(CertificateError::NotValidForNameContext { expected, presented: names }.into())
    }
}

fn is_algorithm(named: &AlgorithmIdentifierOwned, encoded: &[u8]) -> bool {
    let mut bytes = Vec::new();
    named.encode_value(&mut bytes).is_ok() && bytes == encoded
}

fn address(bytes: &[u8]) -> Option<String> {
    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let any = short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    any.ok().map(|address| address.to_string())
}

/// A leading `*.` stands for exactly one label.
fn name_matches(pattern: &str, host: &str) -> bool {
    let domains = pattern.strip_prefix("*.").zip(host.split_once('.'));
    pattern.eq_ignore_ascii_case(host)
        || domains.is_some_and(|(wanted, (_, domain))| wanted.eq_ignore_ascii_case(domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        assert!(name_matches("*.Example.com", "db.example.com"));
        for host in ["example.com", "a.db.example.com", "db.example.com.evil", "dbexample.com"] {
            assert!(!name_matches("*.example.com", host), "{host}");
        }
        assert!(!name_matches("*", "db"));
    }
}
