//! Decides whether to trust a server's certificate, by the rules of `libpq` and OpenSSL.
//!
//! rustls follows the rules of the web. Those reject three things that are common on database servers:
//! certificates of X.509 version 1, a self-signed authority that is itself the server's certificate, and
//! a host name that is only in the common name. So a chain that rustls rejects gets a second check, which
//! accepts only simple chains: no name constraints, and no critical extension that it does not know.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::Check;
use super::certificate::Certificate;

/// How many certificates may lie between the server's and a trusted one.
const INTERMEDIATES_MAX: u8 = 6;

#[derive(Debug)]
pub(super) struct Verifier {
    check: Check,
    /// The trusted certificates that have not expired.
    roots: Vec<Certificate>,
    /// Those of them that may sign others.
    anchors: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub fn new(
        check: Check,
        roots: Vec<CertificateDer<'_>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let parsed = roots.into_iter().filter_map(|root| Certificate::parse(&root).ok());
        let roots: Vec<_> =
            parsed.filter(|root| root.check_dates(UnixTime::now()).is_ok()).collect();
        let mut anchors = RootCertStore::empty();
        let signers = roots.iter().filter(|root| root.may_sign(0, true));
        anchors.add_parsable_certificates(signers.map(|root| root.der.as_slice().into()));
        Self { check, roots, anchors, algorithms }
    }

    /// Checks that `server` is trusted itself, or that a simple chain leads from it to a trusted one.
    fn check_simple_chain(
        &self,
        server: &Certificate,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        server.check_dates(now)?;
        if !server.is_simple() || !server.may_serve() {
            return Err(CertificateError::InvalidPurpose.into());
        }
        if server.is_self_issued() && self.roots.iter().any(|root| root.der == server.der) {
            return Ok(());
        }
        let sent: Vec<_> = sent.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let mut last = server;
        for below in 0..=INTERMEDIATES_MAX {
            let signs = |signer: &Certificate, is_trusted: bool| {
                signer.is_simple()
                    && signer.may_sign(below, is_trusted)
                    && signer.check_dates(now).is_ok()
                    && signer.has_signed(last, self.algorithms.all)
            };
            if self.roots.iter().any(|root| signs(root, true)) {
                return Ok(());
            }
            let Some(signer) = sent.iter().find(|signer| signs(signer, false)) else { break };
            last = signer;
        }
        Err(CertificateError::UnknownIssuer.into())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.check == Check::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let (server, all) = (Certificate::parse(der)?, self.algorithms.all);
        let by_web_rules = ParsedCertificate::try_from(der).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.anchors, sent, now, all)?;
            match self.check {
                Check::Name => rustls::client::verify_server_name(&parsed, host),
                _ => Ok(()),
            }
        });
        if by_web_rules.is_err() {
            self.check_simple_chain(&server, sent, now)?;
            if self.check == Check::Name {
                server.check_name(host)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(der).is_ok() {
            return verify_tls12_signature(message, der, signed, &self.algorithms);
        }
        let of_scheme = self.algorithms.mapping.iter().filter(|(of, _)| *of == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
        let server = Certificate::parse(der)?;
        if algorithms.any(|algorithm| server.verifies(*algorithm, message, signed.signature())) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(der).is_ok() {
            return verify_tls13_signature(message, der, signed, &self.algorithms);
        }
        let key = Certificate::parse(der)?.public_key()?;
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
