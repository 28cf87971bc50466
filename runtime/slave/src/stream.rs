//! Defines the trait that hides whether a connection to a client or an upstream uses TCP, TLS or a Unix
//! socket.

use tokio::io::{AsyncRead, AsyncWrite};

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for S {}
