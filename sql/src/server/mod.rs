//! The SQL server: a `node` with statements in a topic that all nodes read (`commands`), running queries (`task`,
//! `layout`), queries of clients (`reading`, `printing`), and ksqlDB's REST interface (`rest`, `statements`).

use std::sync::Arc;

use klamm_client::Options;
use klamm_http::Part;

use self::node::Server;

mod assertions;
mod commands;
mod failure;
mod layout;
mod means;
mod memory;
mod names;
mod node;
mod printing;
mod reading;
mod rest;
mod schemas;
mod statements;
mod surroundings;
mod task;

/// SQL on this cluster. Existing queries continue as soon as the cluster can be reached.
pub fn part(options: Options) -> Part {
    let server = Arc::new(Server::new(options));
    let following = tokio::spawn(commands::follow(Arc::clone(&server)));
    let mut part = Part::new("SQL", rest::router(Arc::clone(&server)), rest::refuse);
    let watched = Arc::clone(&server);
    part.work = Arc::new(move || watched.work());
    let closing = Arc::clone(&server);
    part.close = Box::new(move || closing.end_readings());
    part.stop = Box::pin(async move {
        following.abort();
        server.stop().await;
    });
    part
}
