//! Translates the peer protocol for members of 0.1.7. The next release deletes this file, its calls, and `term_zero`.
//!
//! | meaning | 0.1.7 sends and expects |
//! |---|---|
//! | `RollCall`, `RollCallAnswer` | an `Identity` that is `current` and empty; the encoded answer in a `Report` |
//! | `OpenProposals`, `ProposalsOpened` | an empty proposal; an `Index` |
//! | `FenceProposals`, `ProposalsFenced` | a proposal for term 0 with the two numbers as its command; an `Index` |
//! | `FollowerTerm` | an empty proposal for that term |
//! | `Hello::addresses` | `twin_at` |
//! | `PeerRow::is_invited` | `votes` |
//! | `ImagePart::estimated_bytes` | the bytes of the first part |
//! | `Reason::DiskFull` | `NotNow` with a certain text |
//!
//! Nothing here knows a peer's version. A field is sent in both places. A request that 0.1.7 does not know is sent in
//! today's form first: 0.1.7 declines that without acting on it, and then gets the old form. An answer has the form of its
//! request. `FollowerTerm` is not repeated, because a leader that does not get it confirms its leadership with heartbeats.
use bramble_proto::peerpb::answer::Say;
use bramble_proto::peerpb::change::Change;
use bramble_proto::peerpb::declined::Reason;
use bramble_proto::peerpb::question::Ask;
use bramble_proto::peerpb::{self as pb, Answer, Question};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use prost::Message;
use prost::bytes::Buf;
use tokio::sync::oneshot;

type Questions = BoxStream<'static, Question>;
type AnswerStream<E> = BoxStream<'static, Result<Answer, E>>;

const DISK_FULL: &str = "the member's disk is full";

/// Sends a request with `send`, in a form that the receiver understands.
///
/// # Errors
/// Those of `send`.
pub async fn ask<E, F>(mut question: Question, send: impl Fn(Question) -> F) -> Result<Answer, E>
where
    F: Future<Output = Result<Answer, E>>,
{
    add_old_fields(&mut question);
    let Some(old) = old_form(&question) else { return send(question).await };

    let answer = send(question.clone()).await?;
    if !is_declined(&answer) {
        return Ok(answer);
    }
    Ok(from_old_answer(&question, send(old).await?))
}

/// Like [`ask`], for a stream that begins with `first`.
///
/// # Errors
/// Those of `open`.
pub async fn talk<E, F>(
    mut first: Question,
    rest: Questions,
    open: impl Fn(Question, Questions) -> F,
) -> Result<AnswerStream<E>, E>
where
    E: Send + 'static,
    F: Future<Output = Result<AnswerStream<E>, E>>,
{
    add_old_fields(&mut first);
    if let Some(Ask::Image(_)) = first.ask {
        return Ok(open(first, rest).await?.map(|answer| answer.map(with_disk_full)).boxed());
    }
    let Some(old) = old_form(&first) else { return open(first, rest).await };

    // The rest must go to the stream whose opening was accepted.
    let (release, released) = oneshot::channel::<Questions>();
    let withheld = released.map(|rest| stream::iter(rest).flatten()).flatten_stream();
    let mut answers = open(first.clone(), withheld.boxed()).await?;
    let mut opened = answers.next().await.transpose()?;

    if opened.as_ref().is_some_and(is_declined) {
        answers = open(old, rest).await?;
        opened = answers.next().await.transpose()?.map(|answer| from_old_answer(&first, answer));
    } else {
        drop(release.send(rest));
    }
    Ok(stream::iter(opened.map(Ok)).chain(answers).boxed())
}

/// Passes a request to `handle` in today's form, and returns the answer in the form of the request.
pub async fn answer<F>(mut question: Question, handle: impl FnOnce(Question) -> F) -> Answer
where
    F: Future<Output = Answer>,
{
    let is_old = read_old_form(&mut question);
    let answer = handle(question).await;
    if is_old { to_old_answer(answer) } else { answer }
}

/// Like [`answer`], for a stream.
pub fn answer_stream(
    mut questions: Questions,
    handle: impl FnOnce(Questions) -> BoxStream<'static, Answer> + Send + 'static,
) -> BoxStream<'static, Answer> {
    let answers = async move {
        let Some(mut first) = questions.next().await else { return handle(stream::empty().boxed()) };
        let is_old = read_old_form(&mut first);
        let is_image = matches!(first.ask, Some(Ask::Image(_)));
        if let Some(Ask::Renew(_)) = first.ask {
            questions = questions.map(with_follower_term).boxed();
        }

        let answers = handle(stream::iter([first]).chain(questions).boxed());
        if is_old || is_image { answers.map(to_old_answer).boxed() } else { answers }
    };
    answers.flatten_stream().boxed()
}

fn is_declined(answer: &Answer) -> bool {
    matches!(answer.say, Some(Say::Declined(_)))
}

fn old_roll_call() -> pb::Identity {
    pb::Identity { current: true, ..pb::Identity::default() }
}

fn add_old_fields(question: &mut Question) {
    match &mut question.ask {
        Some(Ask::Hello(hello)) => hello.twin_at = hello.addresses.clone(),
        Some(Ask::Change(pb::Change { change: Some(Change::Add(row)) })) => row.votes = row.is_invited,
        Some(Ask::Image(first)) => first.bytes = first.estimated_bytes.to_be_bytes().to_vec().into(),
        _ => {}
    }
}

/// Returns `None` for a request that 0.1.7 knows.
fn old_form(question: &Question) -> Option<Question> {
    let ask = match question.ask.as_ref()? {
        Ask::RollCall(_) => Ask::Identify(old_roll_call()),
        Ask::OpenProposals(_) => Ask::Forward(pb::Propose::default()),
        Ask::FenceProposals(fence) => {
            let command = [fence.term.to_be_bytes(), fence.stream.to_be_bytes()].concat();
            Ask::TermZero(pb::Propose { term: 0, command: command.into() })
        }
        _ => return None,
    };
    Some(Question { greeting: question.greeting, ask: Some(ask) })
}

/// Brings a single request, or the first of a stream, into today's form. Returns whether it expects an old answer.
fn read_old_form(question: &mut Question) -> bool {
    let Some(ask) = &mut question.ask else { return false };
    match ask {
        Ask::Hello(hello) if hello.addresses.is_empty() => hello.addresses = hello.twin_at.clone(),
        Ask::Change(pb::Change { change: Some(Change::Add(row)) }) => row.is_invited |= row.votes,
        Ask::Image(first) if first.estimated_bytes == 0 => {
            first.estimated_bytes = first.bytes[..].try_into().map_or(0, u64::from_be_bytes);
        }
        _ => {}
    }

    *ask = match &*ask {
        Ask::Identify(identity) if *identity == old_roll_call() => Ask::RollCall(pb::RollCall {}),
        Ask::Forward(propose) if *propose == pb::Propose::default() => {
            Ask::OpenProposals(pb::OpenProposals {})
        }
        Ask::TermZero(pb::Propose { term: 0, command }) if command.len() == 2 * size_of::<u64>() => {
            let mut numbers = &command[..];
            Ask::FenceProposals(pb::FenceProposals { term: numbers.get_u64(), stream: numbers.get_u64() })
        }
        _ => return false,
    };
    true
}

fn with_follower_term(mut question: Question) -> Question {
    if let Some(Ask::TermZero(pb::Propose { term, .. })) = question.ask {
        question.ask = Some(Ask::FollowerTerm(pb::FollowerTerm { term }));
    }
    question
}

fn index(leads: bool, index: u64) -> Say {
    Say::ReadIndex(pb::Index { leads, index, ..pb::Index::default() })
}

fn to_old_answer(answer: Answer) -> Answer {
    let say = answer.say.map(|say| match say {
        Say::RollCall(answer) => Say::Report(pb::Report { json: answer.encode_to_vec().into() }),
        Say::ProposalsOpened(opened) => index(true, opened.stream),
        Say::ProposalsFenced(pb::ProposalsFenced { last_index }) => {
            index(last_index.is_some(), last_index.unwrap_or(0))
        }
        // 0.1.7 reads a reason that it does not know as `NotNow`.
        Say::Declined(declined) if declined.reason() == Reason::DiskFull => {
            Say::Declined(pb::Declined { text: DISK_FULL.to_owned(), ..declined })
        }
        other => other,
    });
    Answer { say }
}

/// Reads the answer to the old form of `question`.
fn from_old_answer(question: &Question, answer: Answer) -> Answer {
    let say = match (&question.ask, answer.say) {
        (Some(Ask::RollCall(_)), Some(Say::Report(report))) => {
            pb::RollCallAnswer::decode(report.json).ok().map(Say::RollCall)
        }
        (Some(Ask::OpenProposals(_)), Some(Say::ReadIndex(number))) => {
            Some(Say::ProposalsOpened(pb::ProposalsOpened { stream: number.index }))
        }
        (Some(Ask::FenceProposals(_)), Some(Say::ReadIndex(pb::Index { leads, index, .. }))) => {
            Some(Say::ProposalsFenced(pb::ProposalsFenced { last_index: leads.then_some(index) }))
        }
        (_, other) => other,
    };
    Answer { say }
}

fn with_disk_full(mut answer: Answer) -> Answer {
    if let Some(Say::Declined(declined)) = &mut answer.say
        && declined.text == DISK_FULL
    {
        declined.set_reason(Reason::DiskFull);
    }
    answer
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    fn asking(ask: Ask) -> Question {
        Question { greeting: Some(pb::Greeting::default()), ask: Some(ask) }
    }

    fn saying(say: Say) -> Answer {
        Answer { say: Some(say) }
    }

    fn declining(reason: Reason, text: &str) -> Answer {
        saying(Say::Declined(pb::Declined { reason: reason.into(), text: text.to_owned() }))
    }

    /// A request and its answer, in today's form and as 0.1.7 has them.
    struct Exchange {
        ask: Ask,
        say: Say,
        old_ask: Ask,
        old_say: Say,
    }

    fn single_requests() -> Vec<Exchange> {
        let fence = |last_index, old_say| Exchange {
            ask: Ask::FenceProposals(pb::FenceProposals { term: 3, stream: 9 }),
            say: Say::ProposalsFenced(pb::ProposalsFenced { last_index }),
            old_ask: Ask::TermZero(pb::Propose {
                term: 0,
                command: b"\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x09"[..].into(),
            }),
            old_say,
        };
        let identity = Some(pb::Identity { incarnation: 5, ..pb::Identity::default() });
        let roll_call = Exchange {
            ask: Ask::RollCall(pb::RollCall {}),
            say: Say::RollCall(pb::RollCallAnswer { identity, details_json: "{}".into() }),
            old_ask: Ask::Identify(pb::Identity { current: true, ..pb::Identity::default() }),
            old_say: Say::Report(pb::Report { json: b"\x0a\x02\x10\x05\x12\x02{}"[..].into() }),
        };
        vec![fence(Some(40), index(true, 40)), fence(None, index(false, 0)), roll_call]
    }

    #[tokio::test]
    async fn a_request_reaches_either_release_and_is_answered_in_its_own_form() {
        for Exchange { ask: new_ask, say, old_ask, old_say } in single_requests() {
            for (known, answered) in [(&old_ask, &old_say), (&new_ask, &say)] {
                let peer = |question: Question| {
                    let is_known = question.ask.as_ref() == Some(known);
                    let unknown = declining(Reason::Unknown, "");
                    ready(Ok::<_, !>(if is_known { saying(answered.clone()) } else { unknown }))
                };
                assert_eq!(ask(asking(new_ask.clone()), peer).await, Ok(saying(say.clone())));

                let member = |question: Question| {
                    assert_eq!(question, asking(new_ask.clone()));
                    ready(saying(say.clone()))
                };
                assert_eq!(answer(asking(known.clone()), member).await, saying(answered.clone()));
            }
        }
    }

    #[test]
    fn a_field_is_sent_in_both_places_and_read_from_either() {
        let addresses = || vec!["10.0.0.1".to_owned()];
        let hello = |addresses, twin_at| Ask::Hello(pb::Hello { addresses, twin_at, ..pb::Hello::default() });
        let add = |is_invited, votes| {
            let row = pb::PeerRow { is_invited, votes, ..pb::PeerRow::default() };
            Ask::Change(pb::Change { change: Some(Change::Add(row)) })
        };
        let size = &[0, 0, 0, 0, 0, 0, 1, 0];
        let image = |estimated_bytes, bytes: &'static [u8]| {
            Ask::Image(pb::ImagePart { estimated_bytes, bytes: bytes.into(), ..pb::ImagePart::default() })
        };

        for (new, old, both) in [
            (hello(addresses(), vec![]), hello(vec![], addresses()), hello(addresses(), addresses())),
            (add(true, false), add(false, true), add(true, true)),
            (add(false, false), add(false, false), add(false, false)),
            (image(256, &[]), image(0, size), image(256, size)),
        ] {
            let mut sent = asking(new.clone());
            add_old_fields(&mut sent);
            assert_eq!(sent, asking(both.clone()));

            for (received, read) in [(old, both), (new.clone(), new)] {
                let mut received = asking(received);
                assert!(!read_old_form(&mut received));
                assert_eq!(received, asking(read));
            }
        }
    }

    #[tokio::test]
    async fn proposals_go_only_to_the_stream_that_the_leader_has_numbered() {
        let opening = Ask::OpenProposals(pb::OpenProposals {});
        let opened = Say::ProposalsOpened(pb::ProposalsOpened { stream: 4 });
        let proposal = asking(Ask::Forward(pb::Propose { term: 2, command: "put".into() }));
        let taken = saying(Say::Proposed(pb::Proposed::default()));

        for (known, numbered) in
            [(Ask::Forward(pb::Propose::default()), index(true, 4)), (opening.clone(), opened.clone())]
        {
            let leader = |first: Question, rest: Questions| {
                let is_known = first.ask.as_ref() == Some(&known);
                let head = if is_known { saying(numbered.clone()) } else { declining(Reason::Unknown, "") };
                let taken = taken.clone();
                let answers = stream::iter([head]).chain(rest.map(move |_| taken.clone()));
                ready(Ok::<_, !>(answers.map(Ok).boxed()))
            };
            let Ok(answers) =
                talk(asking(opening.clone()), stream::iter([proposal.clone()]).boxed(), leader).await;
            assert_eq!(answers.collect::<Vec<_>>().await, [Ok(saying(opened.clone())), Ok(taken.clone())]);

            let replies = [saying(opened.clone()), taken.clone()];
            let member = move |questions: Questions| {
                let replies = questions.map(move |question| match question.ask {
                    Some(Ask::OpenProposals(_)) => replies[0].clone(),
                    _ => replies[1].clone(),
                });
                replies.boxed()
            };
            let answers = answer_stream(stream::iter([asking(known), proposal.clone()]).boxed(), member);
            assert_eq!(answers.collect::<Vec<_>>().await, [saying(numbered), taken.clone()]);
        }
    }

    #[test]
    fn a_full_disk_and_a_followers_term_are_recognized() {
        let old = declining(Reason::NotNow, "the member's disk is full");
        assert_eq!(with_disk_full(old), declining(Reason::DiskFull, DISK_FULL));
        assert_eq!(with_disk_full(declining(Reason::NotNow, "busy")), declining(Reason::NotNow, "busy"));
        assert_eq!(to_old_answer(declining(Reason::DiskFull, "")), declining(Reason::DiskFull, DISK_FULL));

        let old = asking(Ask::TermZero(pb::Propose { term: 7, ..pb::Propose::default() }));
        assert_eq!(with_follower_term(old), asking(Ask::FollowerTerm(pb::FollowerTerm { term: 7 })));
    }
}
