//! A small S3 server on loopback, with the bucket `bucket`. It closes each connection after one request.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use percent_encoding::percent_decode_str;

use super::*;

pub(super) const KEY_ID: &str = "AKIATESTKEYID";
pub(super) const SECRET: &str = "test-secret-key";

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: String,
    /// The decoded path and query.
    pub(super) target: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
}

/// What the server does instead of serving a request.
pub(super) enum Fault {
    Reply(u16, String),
    /// Sends these bytes, and closes the connection.
    Raw(String),
    /// Keeps the connection open without a response.
    Hang,
    /// Executes the request, but closes the connection without a response.
    LoseReply,
    /// Executes a create-only write as an ordinary one.
    IgnoreCondition,
}

/// An error response that repeats the request's credentials, as S3's do.
pub(super) fn error(status: u16, code: &str, request: &Request) -> Fault {
    let echo = format!("{} {:?}", request.target, request.headers);
    let body =
        format!("<Error><Code>{code}</Code>\n<Message>{echo}</Message><Region>eu-west-1</Region></Error>");
    Fault::Reply(status, body)
}

type Faults = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, String>,
    pub(super) requests: Vec<Request>,
    faults: Option<Faults>,
    hung: Vec<TcpStream>,
}

#[derive(Clone)]
pub(super) struct Mock {
    pub(super) url: String,
    pub(super) state: Arc<Mutex<State>>,
    received: Arc<Condvar>,
}

impl Mock {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mock = Self { url, state: Arc::default(), received: Arc::default() };
        let server = mock.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                std::thread::spawn(move || server.serve(stream));
            }
        });
        mock
    }

    /// This endpoint and static keys, overridden by `others`.
    pub(super) fn variables(&self, others: &[(&str, &str)]) -> Variables {
        let own = [
            ("AWS_ENDPOINT_URL", &*self.url),
            ("AWS_ACCESS_KEY_ID", KEY_ID),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
        ];
        variables(&[&own, others].concat())
    }

    pub(super) fn store(&self, timeout: Duration) -> Store {
        connect("s3://bucket/prefix", &self.variables(&[]), timeout).unwrap()
    }

    pub(super) fn set_faults(&self, faults: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.state.lock().faults = Some(Box::new(faults));
    }

    /// Returns the requests since the last call.
    pub(super) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state.lock().requests)
    }

    pub(super) fn wait_for_requests(&self, count: usize) {
        let is_waiting = |state: &mut State| state.requests.len() < count;
        assert!(!self.received.wait_while_for(&mut self.state.lock(), is_waiting, PATIENT).timed_out());
    }

    fn serve(&self, mut stream: TcpStream) {
        let Some(mut request) = read_request(&stream) else { return };
        let mut state = self.state.lock();
        state.requests.push(request.clone());
        self.received.notify_all();
        let text = match state.faults.as_mut().and_then(|faults| faults(&request)) {
            Some(Fault::Reply(status, body)) => response(status, "", &body),
            Some(Fault::Raw(text)) => text,
            Some(Fault::Hang) => return state.hung.push(stream),
            Some(Fault::LoseReply) => return drop(state.execute(&request)),
            Some(Fault::IgnoreCondition) => {
                request.headers.remove("if-none-match");
                state.execute(&request)
            }
            None => state.execute(&request),
        };
        // The client may have timed out.
        drop(stream.write_all(text.as_bytes()));
    }
}

fn read_request(stream: &TcpStream) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    // A TLS handshake has no line to wait for.
    reader.fill_buf().ok()?.first().filter(|byte| byte.is_ascii_uppercase())?;
    let mut lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let first = lines.next()?;
    let (method, target) = first.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
    let header =
        |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let headers: BTreeMap<_, _> = lines.filter_map(header).collect();
    let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    let mut body = String::new();
    reader.take(length).read_to_string(&mut body).ok()?;
    let target = percent_decode_str(target).decode_utf8_lossy().into_owned();
    Some(Request { method: method.to_owned(), target, headers, body })
}

pub(super) fn response(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\nConnection: close\r\nETag: \"1\"\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    )
}

impl State {
    fn execute(&mut self, request: &Request) -> String {
        let key = request.target.strip_prefix("/bucket/").unwrap_or_default();
        match request.method.as_str() {
            "PUT" if request.headers.contains_key("if-none-match") && self.objects.contains_key(key) => {
                response(412, "", "<Error><Code>PreconditionFailed</Code></Error>")
            }
            "PUT" => {
                self.objects.insert(key.to_owned(), request.body.clone());
                response(200, "", "")
            }
            "POST" => {
                let keys = request.body.split("<Key>").filter_map(|part| Some(part.split_once("</Key>")?.0));
                let deleted: Vec<String> = keys
                    .map(|key| {
                        self.objects.remove(key);
                        format!("<Deleted><Key>{key}</Key></Deleted>")
                    })
                    .collect();
                response(200, "", &format!("<DeleteResult>{}</DeleteResult>", deleted.concat()))
            }
            _ if request.target.contains("list-type") => self.list(&request.target),
            _ => self.get(key, request.headers.get("range")),
        }
    }

    fn get(&self, key: &str, range: Option<&String>) -> String {
        let Some(object) = self.objects.get(key) else {
            return response(404, "", "<Error><Code>NoSuchKey</Code></Error>");
        };
        let Some((first, last)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-'))
        else {
            return response(200, "", object);
        };
        let (first, last) = (first.parse().unwrap(), last.parse::<usize>().unwrap().min(object.len() - 1));
        if last < first {
            return response(416, "", "<Error><Code>InvalidRange</Code></Error>");
        }
        response(
            206,
            &format!("Content-Range: bytes {first}-{last}/{}\r\n", object.len()),
            &object[first..=last],
        )
    }

    fn list(&self, target: &str) -> String {
        let prefix =
            target.split(['?', '&']).find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
        let entry = |(key, object): (&String, &String)| {
            let below = key.strip_prefix(prefix)?.split_once('/').filter(|_| target.contains("delimiter"));
            Some(match below {
                Some((name, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
                }
                None => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                ),
            })
        };
        let entries: BTreeSet<String> = self.objects.iter().filter_map(entry).collect();
        let unsorted: String = entries.into_iter().rev().collect();
        response(200, "", &format!("<ListBucketResult>{unsorted}</ListBucketResult>"))
    }
}
