//! Fills a member's store, and times the command lines on it.
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use bramble_bench::versus::{Programs, Rival, Running, at_rest};
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::lease_client::LeaseClient;
use bramble_proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::cases::{Case, End, RUNNING, STOPPED};
use crate::stores::{LEASE_TTL_S, SLIPPED_KEY, Story, Write};
use crate::timings::Timings;
use crate::{Failure, WRITERS};

/// The longest that a command or the member's backups may take.
const PATIENCE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(20);

/// What the command lines refer to.
struct Scene<'a> {
    programs: &'a Programs,
    dir: &'a Path,
    server: Option<Running>,
    /// The last revision before the slip, and the last one of it.
    before: i64,
    now: i64,
}

/// Leaves a copy of the store in `dir`/member. Returns the last revision before the slip.
pub(crate) async fn measure(
    story: &Story,
    programs: &Programs,
    dir: &Path,
    timings: &mut Timings,
) -> Result<i64, Failure> {
    let mut scene = Scene { programs, dir, server: None, before: 0, now: 0 };
    scene.fill(story).await?;
    scene.time(STOPPED, timings).await?;

    scene.start(programs).await?;
    timings.server = Some(scene.server().id());
    scene.time(RUNNING, timings).await?;
    timings.server = None;
    Ok(scene.before)
}

impl Scene<'_> {
    fn server(&self) -> &Running {
        self.server.as_ref().expect("the member runs")
    }

    async fn start(&mut self, programs: &Programs) -> Result<(), Failure> {
        self.server = None;
        self.server = Some(Running::start(Rival::Bramble, programs, &self.dir.join("data")).await?);

        // What a member does after its start is no part of a case.
        let busy_steps = || self.server().process_usage().map(|usage| (usage.cpu_s * 20.0) as u64);
        Ok(at_rest(busy_steps, Duration::from_millis(300), Duration::from_secs(10)).await?)
    }

    async fn fill(&mut self, story: &Story) -> Result<(), Failure> {
        self.start(self.programs).await?;
        for step in &story.filling {
            self.before = self.apply(step).await?;
        }
        self.output("snapshot save old").await?;

        // The member saves a backup when it starts, and then ships the changes.
        let flags =
            "--backup-to=$URL --backup-encrypt-to=none --backup-changes-every=1s --backup-check-every=0";
        let mut with_backups = self.programs.clone();
        with_backups.bramble_flags.extend(flags.split(' ').map(|flag| self.expand(flag)));
        self.start(&with_backups).await?;
        self.wait_until_saved(self.before).await?;

        for step in &story.slip {
            self.now = self.apply(step).await?;
            if story.has_backup_after_each_step {
                self.output("snapshot save $URL --encrypt-to none").await?;
            }
        }
        self.wait_until_saved(self.now).await?;
        self.output("snapshot save new").await?;
        self.server = None;

        let mut copy = Command::new("cp");
        copy.args(["-a", "data", "copy"]).current_dir(self.dir);
        finish(copy, &[0]).await.map(drop)
    }

    /// Returns the revision afterwards.
    async fn apply(&self, step: &[Write]) -> Result<i64, Failure> {
        let channel = self.server().connect().await?;
        let writes = stream::iter(step).map(|write| send(channel.clone(), write));
        writes.buffer_unordered(WRITERS).try_collect::<()>().await?;

        let get = RangeRequest { key: SLIPPED_KEY.into(), ..RangeRequest::default() };
        let header = KvClient::new(channel).range(get).await?.into_inner().header;
        Ok(header.ok_or("an answer has no header")?.revision)
    }

    async fn wait_until_saved(&self, revision: i64) -> Result<(), Failure> {
        let begun = Instant::now();
        loop {
            let status: Value = serde_json::from_slice(&self.output("curl $MEMBER/debug/backups").await?)?;
            if status["remote"]["changes"]["revision"].as_i64() >= Some(revision) {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE || status["remote"]["error"].is_string() {
                return Err(format!("revision {revision} is not saved: {status}").into());
            }
            sleep(10 * POLL).await;
        }
    }

    async fn time(&self, cases: &[Case], timings: &mut Timings) -> Result<(), Failure> {
        for case in cases {
            timings.time(case.line, async || timeout(PATIENCE, self.run(case)).await?).await?;
        }
        Ok(())
    }

    async fn run(&self, case: &Case) -> Result<(), Failure> {
        let mut command = self.command(case.line);
        let mut child = match case.end {
            End::Exit(codes) => return finish(command, codes).await.map(drop),
            End::Prints(_) | End::Writes(_) => command.stdout(Stdio::piped()).spawn()?,
        };

        if let End::Prints(text) = case.end {
            let text = self.expand(text);
            let mut lines = BufReader::new(child.stdout.as_mut().expect("it is piped")).split(b'\n');
            while !String::from_utf8_lossy(&lines.next_segment().await?.ok_or("it has ended")?)
                .contains(&text)
            {}
        }
        if let End::Writes(key) = case.end {
            let mut kv = KvClient::new(self.server().connect().await?);
            let get = RangeRequest { key: key.into(), ..RangeRequest::default() };
            while kv.range(get.clone()).await?.get_ref().count == 0 {
                if child.try_wait()?.is_some() {
                    return Err("it has ended".into());
                }
                sleep(POLL).await;
            }
        }
        Ok(child.kill().await?)
    }

    async fn output(&self, line: &str) -> Result<Vec<u8>, Failure> {
        Ok(finish(self.command(line), &[0]).await.map_err(|error| format!("{line}: {error}"))?)
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ').map(|word| self.expand(word)).peekable();
        let mut command;
        if words.next_if_eq("curl").is_some() {
            command = Command::new("curl");
            command.args(["--disable", "--silent", "--show-error", "--fail", "--no-buffer"]);
        } else {
            command = Command::new(self.programs.bramble.with_file_name("bramblectl"));
            command.args(self.server.as_ref().map(|server| format!("--endpoints={}", server.url())));
            command.arg(format!("--command-timeout={}s", PATIENCE.as_secs()));
        }

        // The owner's settings and this machine's service must stay out of it.
        command.env_clear().env("BRAMBLE_SERVICE", "off").env("TMPDIR", self.dir);
        command.args(words).current_dir(self.dir).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    fn expand(&self, word: &str) -> String {
        let variables = [
            ("$URL", format!("file://{}/backups", self.dir.display())),
            ("$MEMBER", self.server.as_ref().map(Running::url).unwrap_or_default()),
            ("$BEFORE", self.before.to_string()),
            ("$SLIP", format!("{}-{}", self.before + 1, self.now)),
            ("$NOW", self.now.to_string()),
            ("$KEY", SLIPPED_KEY.to_owned()),
        ];
        variables.iter().fold(word.to_owned(), |word, (name, value)| word.replace(name, value))
    }
}

/// Returns the output of a command that exits with one of these codes.
async fn finish(mut command: Command, codes: &[i32]) -> Result<Vec<u8>, Failure> {
    let output = command.output().await?;
    if output.status.code().is_some_and(|code| codes.contains(&code)) {
        Ok(output.stdout)
    } else {
        Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)).into())
    }
}

async fn send(channel: Channel, write: &Write) -> Result<(), tonic::Status> {
    match write {
        Write::Put { key, value, lease } => {
            let put = PutRequest {
                key: key.clone().into(),
                value: value.clone().into(),
                lease: *lease,
                ..Default::default()
            };
            KvClient::new(channel).put(put).await.map(drop)
        }
        Write::Delete { key } => {
            let delete = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
            KvClient::new(channel).delete_range(delete).await.map(drop)
        }
        Write::Grant { lease } => LeaseClient::new(channel)
            .lease_grant(LeaseGrantRequest { id: *lease, ttl: LEASE_TTL_S })
            .await
            .map(drop),
    }
}
