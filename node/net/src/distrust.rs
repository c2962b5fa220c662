//! Tells a connection that its client's certificate is no longer trusted.

use tokio::sync::oneshot;

/// The default is for a connection without a client certificate.
#[derive(Debug, Default)]
pub struct Distrust(pub(super) Option<oneshot::Receiver<String>>);

impl Distrust {
    /// Returns the reason when the connection has to end.
    pub async fn wait(self) -> String {
        if let Some(receiver) = self.0
            && let Ok(why) = receiver.await
        {
            return why;
        }
        std::future::pending().await
    }
}
