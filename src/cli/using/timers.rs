//! `zraft timers`: lists the timers of a service, or runs or drops one.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::printable::in_line;
use crate::cli::common::runtime::block_on;
use crate::cli::common::units::{size, utc};
use crate::client::Client;
use crate::protocol::{TimerAction, TimerFailure, TimerInfo, TimerPage};
use crate::server::node::parse_millis;

#[derive(Debug, Args)]
pub(in crate::cli) struct Timers {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// List only timers that have failed and are waiting for a retry.
    #[arg(long)]
    failing: bool,
    /// List only timers whose names sort after this one.
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// List at most this many timers. [default: all]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Make this timer due now.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["failing", "after", "limit", "drop"])]
    run: Option<String>,
    /// Remove this timer with its data.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["failing", "after", "limit"])]
    drop: Option<String>,
    /// Timeout of each request in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 10_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Timers {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let client = self.identity.client()?;
            match (&self.run, &self.drop) {
                (Some(name), _) => self.change(&client, name, TimerAction::Run, output).await,
                (_, Some(name)) => self.change(&client, name, TimerAction::Drop, output).await,
                (None, None) => self.list(&client, output).await,
            }
        })
    }

    async fn list(&self, client: &Client, output: Output) -> Result<(), Failure> {
        let (mut after, mut left) = (self.after.clone(), self.limit.unwrap_or(usize::MAX));
        while left > 0 {
            let limit = u16::try_from(left).unwrap_or(u16::MAX).min(TimerPage::MAX_LIMIT);
            let page = TimerPage { after, only_failing: self.failing, limit };
            let mut timers = self.peers.admin(client).timers(&page, Duration::from_millis(self.timeout_ms)).await?;
            let is_read = timers.iter().all(|timer| output.next_result(as_text(timer), &as_json(timer)));
            if !is_read || timers.len() < limit.into() {
                break;
            }
            left = left.saturating_sub(timers.len());
            after = timers.pop().map(|last| last.name);
        }
        Ok(())
    }

    async fn change(&self, client: &Client, name: &str, action: TimerAction, output: Output) -> Result<(), Failure> {
        let shown = in_line(name.as_bytes());
        if !self.peers.admin(client).change_timer(name, action, Duration::from_millis(self.timeout_ms)).await? {
            return Err(Failure::absent(format!(
                "there is no timer '{shown}'; `zraft timers {}` lists them",
                self.peers
            )));
        }
        let has_timers = async || {
            let settings = self.peers.admin(client).settings(Duration::from_millis(self.timeout_ms)).await;
            settings.map_or(true, |settings| settings.extended.timers)
        };
        let text = match action {
            TimerAction::Run if !has_timers().await => {
                format!("timer '{shown}' is due now, but waits for `zraft settings {} --timers on`", self.peers)
            }
            TimerAction::Run => format!("timer '{shown}' is due now"),
            TimerAction::Drop => format!("dropped timer '{shown}'"),
        };
        output.result(text, &json!({ "name": name, "action": action.to_string() }));
        Ok(())
    }
}

/// Formats a timer as one line, escaping any control characters in its name and failure reason.
fn as_text(TimerInfo { name, at_ms, data_bytes, failure }: &TimerInfo) -> String {
    let mut text = format!("{}  due {}  data {}", in_line(name.as_bytes()), utc(*at_ms), size(*data_bytes));
    if let Some(TimerFailure { attempts, since_ms, reason }) = failure {
        text.push_str(&format!(
            "  FAILING since {}, attempts {attempts}: {}",
            utc(*since_ms),
            in_line(reason.as_bytes())
        ));
    }
    text
}

fn as_json(TimerInfo { name, at_ms, data_bytes, failure }: &TimerInfo) -> Value {
    let failure = failure.as_ref().map(|TimerFailure { attempts, since_ms, reason }| {
        json!({ "attempts": attempts, "since_ms": since_ms, "reason": reason })
    });
    json!({ "name": name, "at_ms": at_ms, "data_bytes": data_bytes, "failure": failure })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_one_line_without_control_characters() {
        let failure = Some(TimerFailure { attempts: 3, since_ms: 0, reason: "no\n\u{1b}[2J".to_owned() });
        let timer = TimerInfo { name: "a\rb".to_owned(), at_ms: 1_000, data_bytes: 2, failure };
        assert_eq!(
            as_text(&timer),
            "a\\rb  due 1970-01-01T00:00:01.000Z  data 2 bytes  FAILING since 1970-01-01T00:00:00.000Z, attempts 3: \
             no\\n\\x1b[2J"
        );
    }
}
