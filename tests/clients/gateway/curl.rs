//! Runs curl, for one request or for a stream that is read line by line.
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bramble_tests::child;
use bramble_tests::tools;

/// How long a line of a stream may take.
const LINE_WITHIN: Duration = Duration::from_secs(60);
/// How long a whole request may take, in seconds.
const REQUEST_WITHIN_S: &str = "20";

/// The path of curl.
#[derive(Clone)]
pub struct Curl {
    program: PathBuf,
}

/// A request for curl.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub method: String,
    pub url: String,
    pub headers: Vec<String>,
    pub body: Option<String>,
    /// With TLS: the certificate authority, and the client's certificate and key.
    pub tls: Option<[PathBuf; 3]>,
}

/// A response.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub status: String,
    /// In lower case, sorted by name.
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Curl {
    pub fn find() -> Option<Curl> {
        tools::curl().map(|program| Curl { program })
    }

    fn command(&self, request: &Request) -> Command {
        let mut command = child::command(&self.program);
        command.args(["--silent", "--show-error", "--http1.1", "--no-buffer", "--include", "--path-as-is"]);

        // Without "100 Continue" and without curl's default content type.
        command.args(["--header", "Expect:", "--header", "Content-Type: application/json"]);
        if let Some([authority, cert, key]) = &request.tls {
            command.arg("--cacert").arg(authority).arg("--cert").arg(cert).arg("--key").arg(key);
        }

        command.args(request.headers.iter().flat_map(|header| ["--header", header]));
        match request.method.as_str() {
            "HEAD" => command.arg("--head"),
            method => command.args(["--request", method]),
        };
        command.arg(&request.url).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Sends a request and returns the whole response.
    pub fn ask(&self, request: &Request) -> Answer {
        let mut command = self.command(request);
        command.args(["--max-time", REQUEST_WITHIN_S]);
        if request.body.is_some() {
            command.args(["--data-binary", "@-"]).stdin(Stdio::piped());
        }

        let mut child = command.spawn().expect("curl runs");
        if let (Some(body), Some(mut stdin)) = (&request.body, child.stdin.take()) {
            stdin.write_all(body.as_bytes()).expect("curl reads its input");
        }

        let output = child.wait_with_output().expect("curl ends");
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "curl {request:?}: {complaint}");
        Answer::parse(&String::from_utf8_lossy(&output.stdout))
    }

    /// Opens a stream. With `open`, more requests can follow on it.
    pub fn stream(&self, request: &Request, open: bool) -> Stream {
        let mut command = self.command(request);
        if open {
            command.args(["--upload-file", "-"]).stdin(Stdio::piped())
        } else {
            command.args(["--data-binary", request.body.as_deref().unwrap_or_default()])
        };

        let mut child = command.spawn().expect("curl runs");
        let mut input = child.stdin.take();
        if let (Some(input), Some(body)) = (&mut input, &request.body) {
            writeln!(input, "{body}").expect("curl reads its input");
        }

        let output = BufReader::new(child.stdout.take().expect("asked for"));
        let (sender, lines) = channel();
        // The thread ends with curl's output.
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Stream { child, input, lines, head: None }
    }
}

impl Answer {
    fn parse(text: &str) -> Answer {
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((text, ""));
        let mut answer = Answer::of_head(head.lines());
        answer.body = body.to_string();
        answer
    }

    fn of_head<'a>(mut lines: impl Iterator<Item = &'a str>) -> Answer {
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).unwrap_or("no status");
        let mut headers: Vec<_> = lines
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_lowercase(), value.trim().to_string()))
            .collect();
        headers.sort();
        Answer { status: status.to_string(), headers, body: String::new() }
    }
}

/// An open stream. Dropping it closes the connection.
pub struct Stream {
    child: Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
    head: Option<Answer>,
}

impl Stream {
    /// Returns the next line of the body. The first call also reads the status and the headers.
    pub fn line(&mut self) -> String {
        if self.head.is_none() {
            let mut head = Vec::new();
            loop {
                match self.next() {
                    Some(line) if line.trim().is_empty() => break,
                    Some(line) => head.push(line),
                    None => return "nothing came".to_string(),
                }
            }
            self.head = Some(Answer::of_head(head.iter().map(|line| line.trim_end())));
        }
        self.next().unwrap_or_else(|| "the end".to_string())
    }

    /// Returns the status and the headers, once a line has been read.
    pub fn head(&self) -> Option<&Answer> {
        self.head.as_ref()
    }

    fn next(&mut self) -> Option<String> {
        self.lines.recv_timeout(LINE_WITHIN).ok()
    }

    /// Sends another request on the stream.
    pub fn send(&mut self, body: &str) {
        let input = self.input.as_mut().expect("a stream opened with `+`");
        writeln!(input, "{body}").expect("curl reads its input");
        input.flush().expect("a pipe");
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
