//! The leader's end of the streams on which followers forward proposals, and the rule by which a follower may resend a
//! proposal after its stream broke.
//!
//! ```text
//!   follower                                 leader of term T
//!   opening             ───── stream ─────►
//!                       ◄───── stream ─────  the number N of this stream
//!   proposals           ───── stream ──╳
//!   fence (T, N)        ───── request ────►  stops reading N
//!                       ◄──── response ────  the index I of its last entry
//!   applies the log up to I, and resends the proposals that were not in it
//! ```
//! A resent proposal is applied at most once:
//! 1. Only the process that leads term T appends it. A process that restarts never leads the same term again.
//! 2. The follower sends no proposal before it has N, so there is no stream that a fence could miss.
//! 3. After the fence, nothing of stream N reaches Raft, however late it arrives, and what was held for a batch is passed
//!    on before I is read. Raft handles requests in order, and a leader never truncates its log. So if the proposal is
//!    ever appended, its index is at most I.
//! 4. The follower applies the log up to I. If the proposal is there, its caller has the result, and ignores any later
//!    report. If a snapshot skips these entries, the caller is told that the outcome is unknown. Otherwise the first copy
//!    can never be committed.
//!
//! The argument uses no clock.
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::peer::proto as pb;
use crate::peer::{Answer, PeerResponse};

/// The streams of proposals that this member reads.
#[derive(Default)]
pub(super) struct ProposalStreams {
    last_number: u64,
    open: BTreeMap<u64, Weak<StreamGate>>,
}

#[derive(Default)]
struct StreamGate {
    fenced: CancellationToken,
    /// Held while the stream is polled, which is when its proposals are passed to Raft.
    polling: Mutex<()>,
}

impl ProposalStreams {
    /// Registers a stream whose proposals are handled only while `answers` is polled. Returns the response to its opening,
    /// followed by `answers`.
    pub(super) fn open(&mut self, answers: BoxStream<'static, Answer>) -> BoxStream<'static, Answer> {
        let gate = Arc::new(StreamGate::default());
        self.last_number += 1;
        self.open.retain(|_, gate| gate.strong_count() > 0);
        self.open.insert(self.last_number, Arc::downgrade(&gate));

        let mut answers = answers.take_until(gate.fenced.clone().cancelled_owned()).boxed();
        let answers = stream::poll_fn(move |context| {
            let _polling = gate.polling.lock();
            answers.poll_next_unpin(context)
        });

        let number = PeerResponse::ProposalsOpened(pb::ProposalsOpened { stream: self.last_number });
        stream::iter([Answer { say: Some(number) }]).chain(answers).boxed()
    }

    /// Ends a stream. On return, it passes no further proposal to Raft.
    pub(super) fn fence(&self, stream: u64) {
        if let Some(gate) = self.open.get(&stream).and_then(Weak::upgrade) {
            gate.fenced.cancel();
            // A poll on another thread may have begun before the cancellation.
            drop(gate.polling.lock());
        }
    }
}
