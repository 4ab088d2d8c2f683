//! The gRPC API for applications, through a generated client, and the asynchronous Rust client.

use std::time::Duration;

use nokv::cluster::Credentials;
use nokv_client::Bytes;
use nokv_net::Connection;
use nokv_proto::api::kv_service_client::KvServiceClient;
use nokv_proto::api::*;
use nokv_proto::tonic::{Code, Status};

use crate::fixture::{Setup, World, key};

mod commits;
mod histories;
mod program;
mod reads;
mod rust;
mod watches;

type Kv = KvServiceClient<Connection>;

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

async fn try_connect(address: &str) -> Result<Kv, Status> {
    let connection = Credentials::default().connect(address, Duration::from_secs(30)).await;
    let connection = connection.map_err(|error| Status::unavailable(format!("{error:?}")))?;
    Ok(KvServiceClient::new(connection).max_decoding_message_size(usize::MAX))
}

async fn connect(address: &str) -> Kv {
    try_connect(address).await.expect("a connection")
}

/// Nodes whose keys are cut at `m`.
fn two_regions(nodes: u64) -> World {
    World::start(Setup { splits: vec![key("m")], ..Setup::new(nodes) }, |options| options)
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put {
    Put { key: key.into(), value: value.into(), ..Put::default() }
}

pub fn puts(puts: impl IntoIterator<Item = Put>) -> CommitRequest {
    CommitRequest { puts: puts.into_iter().collect(), ..CommitRequest::default() }
}

pub fn keys(keys: &[&'static str]) -> GetRequest {
    GetRequest { keys: keys.iter().map(|key| Bytes::from(*key)).collect(), ..GetRequest::default() }
}

pub fn prefix(prefix: &'static str) -> Option<Range> {
    Some(Range { prefix: prefix.into(), ..Range::default() })
}

pub fn has_version(key: &'static str, version: u64) -> KeyCondition {
    KeyCondition { key: key.into(), version, ..KeyCondition::default() }
}

async fn commit(kv: &mut Kv, request: CommitRequest) -> CommitResponse {
    kv.commit(request).await.expect("a response").into_inner()
}

async fn get(kv: &mut Kv, request: GetRequest) -> GetResponse {
    kv.get(request).await.expect("a response").into_inner()
}

/// The keys of all pages, and the number of pages.
async fn scan_all(kv: &mut Kv, mut request: ScanRequest) -> (Vec<Bytes>, usize) {
    let mut keys = Vec::new();
    for pages in 1.. {
        let page = kv.scan(request.clone()).await.expect("a page").into_inner();
        keys.extend(page.rows.into_iter().map(|row| row.key));
        if page.next_page_token.is_empty() {
            return (keys, pages);
        }
        request.page_token = page.next_page_token;
    }
    unreachable!()
}

#[track_caller]
pub fn refused<T>(result: Result<T, Status>, code: Code, words: &str) {
    let Err(status) = result else { panic!("no refusal with: {words}") };
    assert!(status.code() == code && status.message().contains(words), "{status:?}");
}

async fn until_expired(kv: &mut Kv, key: &'static str) {
    while get(kv, keys(&[key])).await.rows[0].version != 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
