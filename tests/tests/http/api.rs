//! A client that checks each exchange against the OpenAPI description.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::Read as _;

use kv_tests::{http, wait};
use serde_json::Value;

pub(crate) struct Api {
    port: u16,
    description: Value,
    used: RefCell<BTreeSet<String>>,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.filter(|(given, _)| given.eq_ignore_ascii_case(name)).map(|(_, value)| value).next()
    }

    pub(crate) fn lines(&self) -> Vec<Value> {
        serde_json::Deserializer::from_slice(&self.body).into_iter().map(Result::unwrap).collect()
    }

    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", String::from_utf8_lossy(&self.body));
        self.lines().remove(0)
    }

    /// The status, and the word of an error that has changed nothing.
    pub(crate) fn error(&self) -> String {
        let body = self.lines().pop().filter(|body| body["changed"] == "no").unwrap_or_default();
        format!("{} {}", self.status, body["error"].as_str().unwrap_or_default())
    }
}

impl Api {
    pub(crate) fn at(port: u16) -> Self {
        let mut api = Self { port, description: Value::Null, used: RefCell::default() };
        api.description = api.exchange("GET /v1/openapi.json", &[], b"").ok();
        api.ask("GET /v1/openapi.json", &[], b"");
        api
    }

    fn exchange(&self, request: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        let headers: String =
            headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let send = || http::send(("127.0.0.1", self.port), request, &headers, body).ok();
        let mut stream = wait::until("the port is open", send);
        let mut all = Vec::new();
        stream.read_to_end(&mut all).unwrap();
        let body = all.split_off(all.windows(4).position(|it| it == b"\r\n\r\n").unwrap() + 4);
        let head = String::from_utf8(all).unwrap();
        Answer { status: head[9..12].parse().unwrap(), head, body }
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Answer {
        self.ask(&format!("POST {path}"), &[], body.to_string().as_bytes())
    }

    pub(crate) fn ask(&self, request: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        let answer = self.exchange(request, headers, body);
        let (method, target) = request.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let is_its = |name: &str| {
            let fits = |(part, own): (&str, &str)| part == own || part.starts_with('{');
            let is_as_long = name.matches('/').count() == path.matches('/').count();
            (is_as_long || name.ends_with("{key}") && path.starts_with("/v1/keys/"))
                && name.split('/').zip(path.split('/')).all(fits)
        };
        let mut paths = self.description["paths"].as_object().unwrap().iter();
        let Some(operation) =
            paths.find(|it| is_its(it.0)).and_then(|it| it.1.get(method.to_lowercase()))
        else {
            assert!(
                method == "HEAD" || [404, 405].contains(&answer.status),
                "{request} is not described"
            );
            return answer;
        };
        let status = if answer.status < 400 { answer.status.to_string() } else { "default".into() };
        let response = self.resolved(&operation["responses"][status]);
        assert!(response.is_object(), "{request}: {answer:?}");
        match answer.header("content-type").map(|kind| &response["content"][kind]) {
            None => assert!(answer.body.is_empty()),
            Some(content) if content.get("schema").is_none() => {
                assert!(content.is_object(), "{answer:?}")
            }
            Some(content) => answer
                .lines()
                .iter()
                .for_each(|it| assert!(self.fits(it, &content["schema"]), "{it}")),
        }
        if answer.status < 400 {
            self.used.borrow_mut().insert(operation["operationId"].to_string());
            let named =
                query.split('&').filter(|it| !it.is_empty()).flat_map(|it| it.split('=').take(1));
            for name in named
                .chain(headers.iter().map(|it| it.0).filter(|it| !["Host", "Origin"].contains(it)))
            {
                let described = operation["parameters"].as_array().unwrap();
                assert!(
                    described.iter().any(|it| self.resolved(it)["name"] == name),
                    "{request}: {name}"
                );
            }
            if let Some(schema) = operation.pointer("/requestBody/content/application~1json/schema")
            {
                assert!(
                    body.is_empty() || self.fits(&serde_json::from_slice(body).unwrap(), schema),
                    "{request}"
                );
            }
        }
        answer
    }

    /// The described operations that have not succeeded yet.
    pub(crate) fn unused(&self) -> BTreeSet<String> {
        let operations = self.description["paths"]
            .as_object()
            .unwrap()
            .values()
            .flat_map(|it| it.as_object().unwrap().values());
        &operations.map(|it| it["operationId"].to_string()).collect() - &*self.used.borrow()
    }

    fn resolved<'a>(&'a self, part: &'a Value) -> &'a Value {
        part["$ref"].as_str().map_or(part, |path| self.description.pointer(&path[1..]).unwrap())
    }

    /// As much of JSON Schema as the description uses.
    fn fits(&self, value: &Value, schema: &Value) -> bool {
        let schema = self.resolved(schema);
        if let Some(choices) = schema["oneOf"].as_array() {
            return choices.iter().filter(|choice| self.fits(value, choice)).count() == 1;
        }
        match (schema["type"].as_str(), value) {
            (None, _) => schema["enum"].as_array().unwrap().contains(value),
            (Some("null"), Value::Null)
            | (Some("number"), Value::Number(_))
            | (Some("boolean"), Value::Bool(_))
            | (Some("string"), Value::String(_)) => true,
            (Some("integer"), _) => value.is_u64(),
            (Some("array"), Value::Array(items)) => {
                items.iter().all(|item| self.fits(item, &schema["items"]))
            }
            (Some("object"), Value::Object(fields)) => {
                schema.get("properties").is_none_or(|known| {
                    schema["required"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .all(|name| fields.contains_key(name.as_str().unwrap()))
                        && fields.iter().all(|(name, value)| {
                            known.get(name).is_some_and(|it| self.fits(value, it))
                        })
                })
            }
            _ => false,
        }
    }
}
