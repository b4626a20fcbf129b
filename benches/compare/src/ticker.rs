//! Drives the backend `ticker`, whose puts can emit their key and value as an event.

use bytes::Bytes;
use zraft::client::LightSession;
use zraft::load::{self, LoadClient};

use crate::CLIENTS_A_CONNECTION;
use crate::zraft_nodes::{Zraft, connect, patient};

pub const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/ticker.wasm");
pub const STREAM: &str = "ticks";
pub const KEY_BYTES: usize = 8;

/// The first byte of a command.
#[derive(Clone, Copy)]
pub enum Action {
    Put = 0,
    PutAndEmit = 1,
}

impl Action {
    pub fn command(self, key: [u8; KEY_BYTES], value: &[u8]) -> Bytes {
        [&[self as u8], &key[..], value].concat().into()
    }
}

/// A cluster of `ticker` as the target of a load.
pub struct Ticker<'a> {
    pub zraft: &'a Zraft,
    pub cluster: &'static str,
    pub action: Action,
}

impl load::Service for Ticker<'_> {
    type Client = TickerClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<TickerClient>, String> {
        let connections = connect(&self.zraft.credentials, count.div_ceil(CLIENTS_A_CONNECTION))?;
        let clients = connections.into_iter().cycle().take(count).map(|client| TickerClient {
            session: LightSession::with_options(client, self.zraft.peers(self.cluster), patient()),
            action: self.action,
        });
        Ok(clients.collect())
    }
}

pub struct TickerClient {
    session: LightSession,
    action: Action,
}

impl LoadClient for TickerClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        let command = self.action.command(key.to_be_bytes(), value);
        self.session.write(command).await.map(drop).map_err(|error| error.to_string())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.session.query(key.to_be_bytes().to_vec()).await.map(drop).map_err(|error| error.to_string())
    }
}
