//! Presents an operator's own certificate to applications, and follows the renewals of its files.
//!
//! *Invariant:* a certificate is presented only if it was valid and matched its key when it was read. While
//! the files are invalid, as between the two writes of a renewal, the last valid certificate stays in use.

use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::PairCertificate;
use dkc_cluster::control::OwnCertificateState;
use dkc_platform::clock;
use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::tls::{anonymous_config, certificates};

/// A handshake reads the files again if they were last read this long ago.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// The certificate of one pair.
pub struct OwnCertificate {
    files: PairCertificate,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    read_at: Option<Instant>,
    acceptor: Option<TlsAcceptor>,
    until_s: Option<i64>,
    /// The problem that was logged last.
    problem: Option<String>,
}

impl OwnCertificate {
    /// Reads nothing yet, so that a missing file does not keep a slave from opening its other pairs.
    pub fn new(files: PairCertificate) -> OwnCertificate {
        OwnCertificate { files, state: Mutex::default() }
    }

    /// Fails with the reason if the files cannot be used now.
    pub fn check(files: &PairCertificate) -> Result<(), String> {
        load(files).map(drop)
    }

    /// Returns `None` if the files have never been valid.
    pub fn acceptor(&self) -> Option<TlsAcceptor> {
        self.fresh_state().acceptor.clone()
    }

    /// Returns the expiry of the certificate in use, and why its files cannot be used, for `status`.
    pub fn report(&self) -> OwnCertificateState {
        let state = self.fresh_state();
        OwnCertificateState { until_s: state.until_s, problem: state.problem.clone() }
    }

    fn fresh_state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if state.read_at.is_none_or(|at| at.elapsed() >= READ_INTERVAL) {
            state.read_at = Some(Instant::now());
            match load(&self.files) {
                Ok((acceptor, until_s)) => {
                    (state.acceptor, state.until_s, state.problem) = (Some(acceptor), Some(until_s), None);
                }
                Err(problem) if state.problem.as_ref() == Some(&problem) => {}
                Err(problem) => {
                    tracing::error!(problem, "cannot load the certificate of a pair");
                    state.problem = Some(problem);
                }
            }
        }
        state
    }
}

/// Reads and checks the files. Returns the TLS acceptor, and the certificate's expiry in Unix seconds.
fn load(PairCertificate { cert_file, key_file }: &PairCertificate) -> Result<(TlsAcceptor, i64), String> {
    let key_file = key_file.as_ref().unwrap_or(cert_file);
    let read = |path: &String| std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"));
    let chain = certificates(&read(cert_file)?).map_err(|reason| format!("{cert_file}: {reason}"))?;
    let key = PrivateKeyDer::from_pem_slice(&read(key_file)?)
        .map_err(|_| format!("{key_file} has no unencrypted private key in PEM"))?;
    let (_, leaf) = X509Certificate::from_der(&chain[0]).map_err(|error| format!("{cert_file}: {error}"))?;
    let (from, until) = (leaf.validity().not_before, leaf.validity().not_after);
    if !(from.timestamp()..=until.timestamp()).contains(&clock::certificate_now_s()) {
        return Err(format!("{cert_file} is valid only from {from} until {until}"));
    }
    let config = anonymous_config(None, chain.clone(), key)
        .map_err(|error| format!("the key in {key_file} does not fit {cert_file}: {error}"))?;
    Ok((Arc::new(config).into(), until.timestamp()))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn certificate_and_key(last_year: i32) -> [String; 2] {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.not_after = date_time_ymd(last_year, 1, 1);
        [params.self_signed(&key).unwrap().pem(), key.serialize_pem()]
    }

    #[tokio::test(start_paused = true)]
    async fn only_valid_files_replace_the_certificate_in_use() {
        let folder = tempfile::tempdir().unwrap();
        let cert_file = folder.path().join("pair.pem").display().to_string();
        let files = PairCertificate { cert_file: cert_file.clone(), key_file: None };
        let own = OwnCertificate::new(files.clone());
        let after_writing = async |text: String| {
            std::fs::write(&cert_file, text).unwrap();
            tokio::time::advance(READ_INTERVAL).await;
            own.acceptor().unwrap().config().clone()
        };
        assert!(own.acceptor().is_none());
        let ([first, first_key], [second, second_key]) =
            (certificate_and_key(2200), certificate_and_key(2200));
        let in_use = after_writing(first.clone() + &first_key).await;
        for (text, reason) in [
            (second.clone() + &first_key, "does not fit"),
            (certificate_and_key(2001).concat(), "is valid only"),
            (first, "no unencrypted private key"),
            (first_key, "no certificate"),
        ] {
            assert!(Arc::ptr_eq(&in_use, &after_writing(text).await), "{reason}");
            assert!(OwnCertificate::check(&files).unwrap_err().contains(reason), "{reason}");
        }
        assert!(!Arc::ptr_eq(&in_use, &after_writing(second + &second_key).await));
    }
}
