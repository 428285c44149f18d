//! Sends scripts and commands over the open connection.

use std::sync::Arc;

use redis::{Cmd, RedisError, Value};

use super::Connection;
use crate::error::StoreError;
use crate::store::backend::redis::copies::Answer;
use crate::store::backend::redis::link::Link;
use crate::store::backend::redis::queries::Script;
use crate::store::backend::redis::server::Server;
use crate::store::backend::redis::{batch, error};
use crate::time::Moment;

impl Connection {
    /// Sends a script, whose keys and arguments `fill` appends. If `is_asking`, the server takes it for a key that is about
    /// to move there. The inner error is the server's own.
    pub(crate) async fn send(
        self: &Arc<Self>,
        script: &Script,
        is_asking: bool,
        fill: &(impl Fn(&mut Cmd, &Self) + Sync),
    ) -> Result<Result<Answer, RedisError>, StoreError> {
        self.send_over(self.nearest(self.link().await?), script, is_asking, fill).await
    }

    /// The same over a certain connection.
    pub(crate) async fn send_over(
        self: &Arc<Self>,
        link: Arc<Link>,
        script: &Script,
        is_asking: bool,
        fill: &(impl Fn(&mut Cmd, &Self) + Sync),
    ) -> Result<Result<Answer, RedisError>, StoreError> {
        self.check_policy(script)?;
        let command = |verb: &str, script: &str| {
            // Enough for a request about one key, so that the buffer does not grow.
            let mut command = Cmd::with_capacity(12, 256);
            command.arg(verb).arg(script);
            fill(&mut command, self);
            command
        };
        let sent = (self.replicas() > 0).then(Moment::now);
        let together = match script.part {
            // The keys of a batch may lie on other nodes.
            Some(part) if !self.is_cluster() && batch::is_due(&link) => {
                let keeper = self.keeper().map_err(StoreError::refused)?;
                // Boxed, so that the futures of the usual requests stay small.
                Box::pin(batch::ask(&link, keeper, part, command("EVALSHA", &script.hash))).await?
            }
            _ => None,
        };
        let answer = match together {
            Some(answer) => answer,
            None => link.run(script, is_asking, &command).await,
        };
        Ok(match answer {
            Ok(value) => Ok(Answer::new(value, self, link, sent)),
            Err(error) => {
                self.look_at(&link, &error);
                Err(error)
            }
        })
    }

    /// Sends one command.
    pub(crate) async fn ask(self: &Arc<Self>, command: &Cmd) -> Result<Value, StoreError> {
        let link = self.link().await?;
        link.ask(command).await.map_err(|error| {
            self.look_at(&link, &error);
            error::of_request(&error, None)
        })
    }

    /// Asks the server about itself.
    pub(crate) async fn server(self: &Arc<Self>) -> Result<Server, StoreError> {
        let link = self.link().await?;
        Server::of(&link).await.map_err(|error| {
            self.look_at(&link, &error);
            error::of_request(&error, None)
        })
    }
}
