//! Encryption of connections: what the `ssl*` parameters ask for, and the rustls connector that does it.

mod certificate;
mod verifier;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio_postgres::Socket;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;
use verifier::Verifier;

use super::target::params::{Params, read_file};

/// Whether a connection is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encryption {
    Disable,
    /// Only if the server rejects a plain connection.
    Allow,
    /// Unless the server has no TLS, or rejects an encrypted connection.
    Prefer,
    Require,
}

/// What is checked of the server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Nothing,
    /// A trusted certificate has signed it.
    Signer,
    /// It also names the host.
    Name,
}

/// What the `ssl*` parameters ask for.
#[derive(Clone, Debug)]
pub(super) struct Tls {
    pub encryption: Encryption,
    pub check: Check,
    /// The file of trusted certificates; `None` for those of the system.
    pub root: Option<PathBuf>,
    /// The files of the client's certificate and key.
    pub client: Option<(PathBuf, PathBuf)>,
    versions: Vec<&'static SupportedProtocolVersion>,
    sends_name: bool,
}

impl Tls {
    pub fn of(params: &Params) -> Result<Self, String> {
        if params.raw("sslidentity").is_some() {
            return Err(
                "sslidentity (PKCS #12) is not supported; give its content as two PEM files, \
                        sslcert and sslkey"
                    .to_owned(),
            );
        }
        // Prisma's `sslaccept` makes `sslcert` the certificate of the signer.
        let strict = params.text("sslaccept").map(|value| value == "strict");
        let prisma_root =
            params.raw("sslcert").filter(|_| strict.is_some() && params.raw("sslkey").is_none());
        let given = prisma_root.or(params.raw("sslrootcert"));
        let uses_system = given.is_some_and(|root| root == "system");
        let default = params.file("sslrootcert", ".postgresql/root.crt").filter(|f| f.exists());
        let root = given.map(PathBuf::from).or(default).filter(|_| !uses_system);
        let (encryption, check) = match (mode(params)?, strict) {
            _ if uses_system => (Encryption::Require, Check::Name),
            ((encryption, _), Some(true)) => (encryption, Check::Name),
            ((Encryption::Require, Check::Nothing), None) if root.is_some() => {
                (Encryption::Require, Check::Signer)
            }
            (mode, _) => mode,
        };
        if check != Check::Nothing {
            refuse_revocation_lists(params)?;
        }
        // Anyone can obtain a certificate from the authorities that the system trusts.
        if check == Check::Signer && root.is_none() {
            return Err("sslmode=verify-ca needs sslrootcert, or ~/.postgresql/root.crt".to_owned());
        }
        let sends_cert = params.choice("sslcertmode", &[("allow", true), ("disable", false)])?;
        let cert = params.file("sslcert", ".postgresql/postgresql.crt");
        let cert = cert.filter(|cert| sends_cert && prisma_root.is_none() && cert.exists());
        Ok(Self {
            encryption,
            check,
            root,
            client: cert.zip(params.file("sslkey", ".postgresql/postgresql.key")),
            versions: versions(params)?,
            sends_name: params.choice("sslsni", &[("1", true), ("0", false)])?,
        })
    }

    /// Reads the files. With `is_used` false, no connection will be encrypted, and none is read.
    pub fn connector(&self, is_used: bool) -> Result<MakeRustlsConnect, String> {
        #[expect(deprecated, reason = "the other provider, aws-lc, is a far larger C build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let roots = if is_used && self.check != Check::Nothing { self.roots()? } else { vec![] };
        let verifier = Verifier::new(self.check, roots, provider.signature_verification_algorithms);
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.versions)
            .map_err(|error| format!("TLS cannot be set up: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.client.as_ref().filter(|_| is_used) {
            Some((cert, key)) => builder.with_client_cert_resolver(identity(cert, key, &provider)?),
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = self.sends_name;
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(MakeRustlsConnect::new(config))
    }

    fn roots(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let Some(file) = &self.root else {
            let found = Some(rustls_native_certs::load_native_certs().certs);
            let none = "the system trusts no certificate; give a PEM file as sslrootcert";
            return found.filter(|found| !found.is_empty()).ok_or_else(|| none.to_owned());
        };
        certificates("sslrootcert", file)
    }
}

fn mode(params: &Params) -> Result<(Encryption, Check), String> {
    if params.raw("sslmode").is_none() && params.raw("requiressl").is_some_and(|on| on == "1") {
        return Ok((Encryption::Require, Check::Nothing));
    }
    let modes = [
        ("prefer", (Encryption::Prefer, Check::Nothing)),
        ("disable", (Encryption::Disable, Check::Nothing)),
        ("allow", (Encryption::Allow, Check::Nothing)),
        ("require", (Encryption::Require, Check::Nothing)),
        ("verify-ca", (Encryption::Require, Check::Signer)),
        ("verify-full", (Encryption::Require, Check::Name)),
    ];
    params.choice("sslmode", &modes)
}

fn versions(params: &Params) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let lowest = [("TLSv1.2", 2), ("TLSv1.3", 3), ("TLSv1.1", 1), ("TLSv1", 0)];
    let lowest = params.choice("ssl_min_protocol_version", &lowest)?;
    let highest = params.choice("ssl_max_protocol_version", &[("TLSv1.3", 3), ("TLSv1.2", 2)])?;
    if lowest > highest {
        return Err("ssl_min_protocol_version is above ssl_max_protocol_version".to_owned());
    }
    let all = [(3, &TLS13), (2, &TLS12)].into_iter();
    Ok(all.filter(|(n, _)| (lowest..=highest).contains(n)).map(|(_, version)| version).collect())
}

/// `libpq` would reject a certificate that such a list revokes.
fn refuse_revocation_lists(params: &Params) -> Result<(), String> {
    let default = params.file("sslcrl", ".postgresql/root.crl").filter(|file| file.exists());
    let named = ["sslcrl", "sslcrldir"].into_iter().find(|name| params.raw(name).is_some());
    let default = default.map(|file| format!("sslcrl ({})", file.display()));
    named.map(|name| params.origin(name)).or(default).map_or(Ok(()), |list| {
        Err(format!("{list}: revocation lists are not supported, and ignoring one would be unsafe"))
    })
}

/// The client's certificate with its key. rustls's own loader would refuse X.509 version 1.
fn identity(
    cert: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, String> {
    let problem = |problem: String| format!("sslkey {}: {problem}", key.display());
    let bytes = read_file(key).map_err(|error| problem(error.to_string()))?;
    if String::from_utf8_lossy(&bytes).contains("ENCRYPTED") {
        let remedy = "encrypted keys (sslpassword) are not supported; `openssl pkey` decrypts it";
        return Err(problem(remedy.to_owned()));
    }
    let secret = PrivateKeyDer::from_pem_slice(&bytes).or_else(|_| PrivateKeyDer::try_from(bytes));
    let secret = secret.map_err(|_| problem("it holds no PEM or DER key".to_owned()))?;
    let signer = provider.key_provider.load_private_key(secret);
    let signer = signer.map_err(|error| problem(error.to_string()))?;
    Ok(Arc::new(CertifiedKey::new(certificates("sslcert", cert)?, signer).into()))
}

fn certificates(parameter: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let problem = |problem: String| format!("{parameter} {}: {problem}", file.display());
    let bytes = read_file(file).map_err(|error| problem(error.to_string()))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| problem("it holds no PEM certificate".to_owned()))
}

/// A connector that sets a flag when a handshake starts. The client library does not report whether a
/// connection with `sslmode=prefer` was encrypted.
pub(super) struct Observed<'a, T>(pub T, pub &'a AtomicBool);

impl<'a, T: MakeTlsConnect<Socket>> MakeTlsConnect<Socket> for Observed<'a, T> {
    type Stream = T::Stream;
    type TlsConnect = Observed<'a, T::TlsConnect>;
    type Error = T::Error;

    fn make_tls_connect(&mut self, host: &str) -> Result<Self::TlsConnect, T::Error> {
        Ok(Observed(self.0.make_tls_connect(host)?, self.1))
    }
}

impl<T: TlsConnect<Socket>> TlsConnect<Socket> for Observed<'_, T> {
    type Stream = T::Stream;
    type Error = T::Error;
    type Future = T::Future;

    fn connect(self, stream: Socket) -> T::Future {
        self.1.store(true, Ordering::Relaxed);
        self.0.connect(stream)
    }
}
