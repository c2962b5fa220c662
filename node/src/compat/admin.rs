//! The released methods of the admin client.

use crate::client::admin::{Admin, unexpected_response};
use klamm_core::client::io::Address;
use klamm_core::wire::extension::{ExtensionRequest, ExtensionResponse};
use klamm_core::wire::{ApiKey, Request, Response};

const SAME_API: &str = "a response is decoded as its request's API";

impl Admin {
    /// The released form of [`send`](Self::send).
    #[inline]
    pub async fn ask(&mut self, request: Request, most: i16) -> Result<Response, String> {
        Ok(Response::narrow(self.send(request.widen(), most).await?).expect(SAME_API))
    }

    /// The released form of [`send_to`](Self::send_to).
    #[inline]
    pub async fn ask_at(&mut self, address: &Address, request: Request, most: i16) -> Result<Response, String> {
        Ok(Response::narrow(self.send_to(address, request.widen(), most).await?).expect(SAME_API))
    }

    /// The released form of [`send_to`](Self::send_to), for an extension API.
    #[inline]
    pub async fn ask_extension_at(
        &mut self,
        address: &Address,
        request: &ExtensionRequest,
        most: i16,
    ) -> Result<ExtensionResponse, String> {
        Ok(ExtensionResponse::narrow(self.send_to(address, request.clone().widen(), most).await?).expect(SAME_API))
    }

    /// The released form of [`negotiate`](Self::negotiate).
    #[inline]
    pub async fn version_at(&mut self, address: &Address, api: ApiKey, most: i16) -> Result<i16, String> {
        self.negotiate(address, api.widen(), most).await
    }
}

/// The released form of [`unexpected_response`].
#[inline]
#[must_use]
pub fn unexpected(response: &Response) -> String {
    unexpected_response(&response.clone().widen())
}

/// The released form of [`unexpected_response`], for an extension API.
#[inline]
#[must_use]
pub fn unexpected_extension(response: &ExtensionResponse) -> String {
    unexpected_response(&response.clone().widen())
}
