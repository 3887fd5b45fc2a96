//! Store Rust values as JSON, through serde.
//!
//! [`Client::put_json`] and [`Client::get_json`] cover the common case, and transactions and snapshots have the same
//! methods. The stored value is plain JSON text, so [indexes](crate::indexes), [SQL](crate::sql) and clients in other
//! languages can read it.
//!
//! Use [`encode`] and [`decode`] wherever else the API takes or returns bytes: in batches, scans, watches and
//! collections, or when you need the version for a compare-and-swap.
//!
//! ```no_run
//! use kv_client::{Expect, json};
//!
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! if let Some(found) = client.get("tags").await? {
//!     let mut tags: Vec<String> = json::decode(&found.value)?;
//!     tags.push("new".into());
//!     let result = client.cas("tags", Expect::Version(found.version), json::encode(&tags)?).await?;
//!     println!("updated: {}", result.applied);
//! }
//! # Ok(())
//! # }
//! ```

mod output;
mod readable;

use std::any::type_name;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[doc(hidden)]
pub use output::{bytes, index, index_check};

use crate::{Client, ClientError, ErrorKind, Found, Snapshot, Timestamp, Transaction};

/// Serializes a value as JSON.
///
/// # Errors
/// [`ErrorKind::Json`] if the value could not be read back: it contains NaN or an infinity, is nested more than 127
/// levels deep, or has a map with keys that are not strings or numbers.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, ClientError> {
    let failure = |error| format!("cannot write {} as JSON: {error}", type_name::<T>());
    let json =
        serde_json::to_vec(value).map_err(|error| ErrorKind::Json.because(failure(error)))?;
    readable::check(value, &json).map_err(|error| ErrorKind::Json.because(failure(error)))?;
    Ok(json.into())
}

/// Deserializes a [`Value`](crate::Value) or any other bytes from JSON.
///
/// # Errors
/// [`ErrorKind::Json`] if the bytes are not JSON, or do not fit `T`.
pub fn decode<T: DeserializeOwned>(json: impl AsRef<[u8]>) -> Result<T, ClientError> {
    serde_json::from_slice(json.as_ref()).map_err(|error| {
        let message: String = error.to_string();
        // What serde found comes first. It quotes the stored value, which may be a secret, and errors end up in logs.
        let expected = message.rfind(", expected ").map_or(&message[..], |at| &message[at + 2..]);
        let text = format!("cannot read the value as JSON for {}: {expected}", type_name::<T>());
        ErrorKind::Json.because(text).into()
    })
}

fn decode_found<T: DeserializeOwned>(found: Option<Found>) -> Result<Option<T>, ClientError> {
    found.map(|found| decode(found.value)).transpose()
}

/// # JSON values
impl Client {
    /// Reads a key and deserializes its value from JSON. Returns `None` if the key does not exist.
    ///
    /// ```no_run
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct User {
    ///     name: String,
    /// }
    ///
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// client.put_json("user/1", &User { name: "Ann".into() }).await?;
    /// let user: Option<User> = client.get_json("user/1").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::get`] and [`decode`].
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<T>, ClientError> {
        decode_found(self.get(key).await?)
    }

    /// Serializes a value as JSON and writes it to a key. Returns the new version.
    ///
    /// # Errors
    /// Those of [`encode`] and [`Client::put`].
    pub async fn put_json<T: Serialize + ?Sized>(
        &self,
        key: impl Into<Bytes>,
        value: &T,
    ) -> Result<Timestamp, ClientError> {
        self.put(key, encode(value)?).await
    }
}

/// # JSON values
///
/// A value that cannot be converted leaves the transaction open.
impl Transaction {
    /// Reads a key under a shared lock, and deserializes its value from JSON.
    ///
    /// # Errors
    /// Those of [`Transaction::get`] and [`decode`].
    pub async fn get_json<T: DeserializeOwned>(
        &mut self,
        key: impl Into<Bytes>,
    ) -> Result<Option<T>, ClientError> {
        decode_found(self.get(key).await?)
    }

    /// Reads a key that you intend to write, under an exclusive lock, and deserializes its value from JSON.
    ///
    /// # Errors
    /// Those of [`Transaction::get_for_update`] and [`decode`].
    pub async fn get_json_for_update<T: DeserializeOwned>(
        &mut self,
        key: impl Into<Bytes>,
    ) -> Result<Option<T>, ClientError> {
        decode_found(self.get_for_update(key).await?)
    }

    /// Serializes a value as JSON, and writes it to a key when the transaction commits.
    ///
    /// # Errors
    /// Those of [`encode`] and [`Transaction::put`].
    pub async fn put_json<T: Serialize + ?Sized>(
        &mut self,
        key: impl Into<Bytes>,
        value: &T,
    ) -> Result<(), ClientError> {
        self.put(key, encode(value)?).await
    }
}

/// # JSON values
impl Snapshot {
    /// Reads a key as of the snapshot, and deserializes its value from JSON.
    ///
    /// # Errors
    /// Those of [`Snapshot::get`] and [`decode`].
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<T>, ClientError> {
        decode_found(self.get(key).await?)
    }
}
