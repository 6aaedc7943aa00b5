//! What each of etcdctl's commands gets besides its own arguments.
use super::print::{self, Answer, Printer};
use crate::client::Connection;
use crate::client::failure::CallFailure;
use crate::client::session::Session;

/// The context shared by all commands: the connection flags and the output format.
#[derive(Clone, Copy, Debug)]
pub struct Ctl<'a> {
    /// How to connect to members.
    pub connection: &'a Connection,
    /// Prints the responses.
    pub printer: Printer,
}

impl Ctl<'_> {
    pub(super) async fn session(&self) -> Result<Session, CallFailure> {
        Session::open(self.connection, &self.connection.endpoints).await
    }

    pub(super) fn say(&self, line: &str) -> Result<(), CallFailure> {
        print::write(format!("{line}\n").as_bytes())
    }

    pub(super) fn print(&self, answer: &Answer) -> Result<(), CallFailure> {
        self.printer.print(answer)
    }
}
