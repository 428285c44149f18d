//! TLS without certificate verification, which tonic offers but the driver does not expose.

use std::sync::Arc;

use etcd_client::{BalancedChannelBuilder, Channel, TlsOptions};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use tokio::sync::mpsc;
use tonic::transport::{self, Endpoint, Uri, channel::Change};

/// Builds a channel that skips certificate verification, by replacing the verifier of the one endpoint that the driver
/// adds.
#[derive(Clone)]
pub(super) struct UnverifiedTlsChannelBuilder(pub(super) TlsOptions);

impl BalancedChannelBuilder for UnverifiedTlsChannelBuilder {
    type Error = transport::Error;

    fn balanced_channel(
        self,
        capacity: usize,
    ) -> Result<(Channel, mpsc::Sender<Change<Uri, Endpoint>>), Self::Error> {
        let (channel, endpoints) = transport::Channel::balance_channel(capacity);
        let (sender, mut changes) = mpsc::channel::<Change<Uri, Endpoint>>(capacity);
        let verifier = Arc::new(AcceptAnyCertificate(signature_verification_algorithms()));
        tokio::spawn(async move {
            while let Some(Change::Insert(uri, endpoint)) = changes.recv().await {
                // This is not expected to fail, because the driver has already validated the same TLS options on this
                // endpoint.
                let unverified = endpoint.clone().tls_config_with_verifier(self.0.clone(), verifier.clone());
                endpoints.send(Change::Insert(uri, unverified.unwrap_or(endpoint))).await.ok();
            }
        });
        Ok((Channel::Tonic(channel), sender))
    }
}

fn signature_verification_algorithms() -> WebPkiSupportedAlgorithms {
    #[cfg(feature = "etcd-tls")]
    let provider = crate::store::support::tls::default_provider();
    #[cfg(not(feature = "etcd-tls"))]
    #[allow(deprecated, reason = "nothing else selects the provider from rustls's features")]
    let provider = Arc::clone(rustls::ClientConfig::builder().crypto_provider());
    provider.signature_verification_algorithms
}

#[derive(Debug)]
struct AcceptAnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
