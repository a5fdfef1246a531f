//! The SQL server: a `node` with statements in a topic that all nodes read (`commands`), `persistent` queries with their
//! topics (`layout`) and state (`store`, `state_dir`), queries of clients (`reading`, `printing`), and ksqlDB's REST
//! interface (`rest`, `websocket`, `statements`, `explaining`, `entities`).

use std::path::PathBuf;
use std::sync::Arc;

use klamm_client::Options;
use klamm_http::Part;

use self::node::Server;

mod assertions;
mod commands;
mod entities;
mod explaining;
mod failure;
mod inbox;
mod layout;
mod means;
mod memory;
mod names;
mod node;
mod persistent;
mod printing;
mod reading;
mod recent;
mod rest;
mod schemas;
mod state_dir;
mod statements;
mod store;
mod surroundings;
mod websocket;

/// SQL on this cluster. Existing queries continue as soon as the cluster can be reached. They keep their state in
/// `state_dir`, which is created with the first one.
pub fn part(options: Options, state_dir: PathBuf) -> Part {
    let server = Arc::new(Server::new(options, state_dir));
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
