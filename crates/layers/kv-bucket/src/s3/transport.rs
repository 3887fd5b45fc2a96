//! Two changes to the library's requests and responses, for which it has no setting.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::path::Path as ObjectPath;
use reqwest::Method;
use reqwest::header::{HeaderValue, IF_NONE_MATCH};

/// Makes the HTTP clients of a bucket.
#[derive(Clone, Debug, Default)]
pub(super) struct Connector {
    /// True once the server has turned out not to support conditional writes.
    pub(super) is_unconditional: Arc<AtomicBool>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner: HttpClient = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Transport { inner, settings: self.clone() }))
    }
}

#[derive(Debug)]
struct Transport {
    inner: HttpClient,
    settings: Connector,
}

type Call<'a> = Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'a>>;

impl HttpService for Transport {
    fn call<'this: 'call, 'call>(&'this self, request: HttpRequest) -> Call<'call> {
        Box::pin(self.send(request))
    }
}

impl Transport {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query: &str = request.uri().query().unwrap_or_default();
        let has = |start: &str| query.split('&').any(|pair| pair.starts_with(start));
        let is_listing: bool = has("list-type=");
        let completes_upload: bool = request.method() == Method::POST && has("uploadId=");
        if completes_upload && !self.settings.is_unconditional.load(Ordering::Relaxed) {
            request.headers_mut().insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
        }
        let response: HttpResponse = self.inner.execute(request).await?;
        if !is_listing {
            return Ok(response);
        }
        // The library fails a whole listing for one name that it could not have written, such as `a//b`.
        let (head, body) = response.into_parts();
        let listing: String = String::from_utf8_lossy(&body.bytes().await?).into();
        let listing: String = without_foreign_names(&listing, "Contents", "Key");
        let listing: String = without_foreign_names(&listing, "CommonPrefixes", "Prefix");
        Ok(HttpResponse::from_parts(head, listing.into()))
    }
}

/// Removes each `entry` element whose `field` is no valid path.
fn without_foreign_names(listing: &str, entry: &str, field: &str) -> String {
    let (start, end) = (format!("<{entry}>"), format!("</{entry}>"));
    let name_start: String = format!("<{field}>");
    // XML has control characters only as numeric references.
    let is_foreign = |element: &str| {
        let name = element.split_once(&name_start).and_then(|(_, rest)| rest.split('<').next());
        name.is_some_and(|name| ObjectPath::parse(name).is_err() || has_control_reference(name))
    };
    let kept = listing.split_inclusive(&end).map(|part| match part.rsplit_once(&start) {
        Some((before, element)) if is_foreign(element) => before,
        _ => part,
    });
    kept.collect()
}

fn has_control_reference(name: &str) -> bool {
    let mut numbers = name.split("&#").skip(1).filter_map(|rest| rest.split(';').next());
    numbers.any(|number| {
        let code = number
            .strip_prefix('x')
            .map_or_else(|| number.parse(), |it| u8::from_str_radix(it, 16));
        code.is_ok_and(|code| code.is_ascii_control())
    })
}
