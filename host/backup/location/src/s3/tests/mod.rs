//! A bucket against the mock, one behaviour of a store at a time.

use std::sync::Arc;

use nokv_backup_embedded::files::{is_damage, list, lock, read_file, remove, write_file};
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_db::{Error, Result};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use self::mock::{LARGE_BYTES, Mock, Quirk};
use super::Bucket;
use super::lock::{State, UNCHECKED_MAX};

mod lifetime;
mod mock;

const DIR: &str = "s3://bucket/one";
const FILE: &str = "s3://bucket/one/file";
const LOCK_KEY: &str = "one/LOCK";

fn write(bucket: &Bucket, bytes: &[u8]) -> Result<()> {
    write_file(bucket, DIR, "file", bytes)
}

fn read(bucket: &Bucket) -> Result<Vec<u8>> {
    read_file(bucket, FILE, u64::MAX)
}

#[track_caller]
fn kind_of<T>(result: Result<T>) -> IoErrorKind {
    let Err(Error::Io { source, .. }) = result else { panic!("no I/O error") };
    source.kind
}

#[test]
fn a_file_is_replaced_whatever_the_store_does_with_conditions() {
    use Quirk::{IgnoresConditions, RefusesConditions, RefusesQuotedETag, RefusesUnquotedETag};
    for (quirks, has_conditions) in [
        (&[RefusesQuotedETag][..], true),
        (&[RefusesUnquotedETag], true),
        (&[RefusesQuotedETag, RefusesUnquotedETag], false),
        (&[RefusesConditions], false),
        (&[IgnoresConditions], true),
    ] {
        let mock = Mock::start(quirks);
        for process in 0..2 {
            let bucket = mock.connect();
            let _lock = lock(&bucket, DIR).unwrap();
            assert_eq!(bucket.0.conditions.are_used(), has_conditions, "{quirks:?}");
            for version in 0..2 {
                write(&bucket, &[process, version]).unwrap();
                assert_eq!(read(&bucket).unwrap(), [process, version], "{quirks:?}");
            }
        }
    }
}

#[test]
fn a_delayed_write_of_the_last_holder_fails_and_replaces_nothing() {
    for quirk in [Quirk::RefusesQuotedETag, Quirk::RefusesUnquotedETag, Quirk::IgnoresIfNoneMatch] {
        for earlier_versions in u8::from(quirk == Quirk::IgnoresIfNoneMatch)..3 {
            let mock = Mock::start(&[quirk]);
            let (old, new) = (mock.connect(), mock.connect());
            let _lock = lock(&old, DIR).unwrap();
            (0..earlier_versions).for_each(|version| write(&old, &[version]).unwrap());
            mock.state.lock().delayed = Some("file");

            std::thread::scope(|scope| {
                let late = scope.spawn(|| write(&old, b"old"));
                mock.wait_until(|state| state.is_delaying);
                // If the delayed request times out, its retry must find the lock taken.
                mock.state.lock().delayed = None;
                let _lock = lock(&new, DIR).unwrap();
                write(&new, b"new").unwrap();
                mock.release();
                assert!(
                    late.join()
                        .unwrap()
                        .map_or_else(|error| nokv_backup_embedded::is_taken(&error), |()| true)
                );
            });
            assert_eq!(read(&new).unwrap(), b"new");
            assert_eq!(kind_of(write(&old, b"old")), IoErrorKind::WouldBlock);
        }
    }
}

#[test]
fn a_denied_read_counts_as_missing_only_if_the_listing_lacks_the_object() {
    let mock = Mock::start(&[Quirk::DeniesMissingObjects, Quirk::RefusesToDeleteMissingObjects]);
    let bucket = mock.connect();
    assert_eq!(kind_of(read(&bucket)), IoErrorKind::NotFound);
    assert_eq!(bucket.size(FILE).unwrap_err().kind, IoErrorKind::NotFound);
    bucket.unlink(FILE).unwrap();

    write(&bucket, b"data").unwrap();
    mock.switch_on(Quirk::DeniesReads);
    assert!(!is_damage(&read(&bucket).unwrap_err()));
}

#[test]
fn a_slow_listing_is_awaited_and_a_lost_one_is_sent_again() {
    let mock = Mock::start(&[Quirk::ShortPages]);
    mock.state.lock().objects.extend((0..5).map(|name| (format!("one/{name}"), vec![0])));
    for quirk in [Quirk::SlowListing, Quirk::LostListing] {
        // Two attempts suffice for a slow listing only if the timeout grows.
        let bucket = mock.connect_with(&[("AWS_MAX_ATTEMPTS", "2")]);
        mock.switch_on(quirk);
        assert_eq!(list(&bucket, DIR).unwrap().len(), 5);
    }
}

#[test]
fn a_truncated_listing_without_a_token_fails() {
    let mock = Mock::start(&[Quirk::ShortPages, Quirk::OmitsTokens]);
    let bucket = mock.connect();
    mock.state.lock().objects.extend((0..5).map(|name| (format!("one/{name}"), vec![0])));
    let error = list(&bucket, DIR).unwrap_err();
    assert!(bucket.explain(&error).unwrap().next.contains("ListObjectsV2"));
}

#[test]
fn a_stalled_upload_sends_nothing_beside_its_retry() {
    let mock = Mock::start(&[Quirk::StalledUpload]);
    let bucket = mock.connect();
    write(&bucket, &vec![7; LARGE_BYTES]).unwrap();
    mock.wait_until(|state| !state.stalled_uploads.is_empty());
    assert_eq!(mock.state.lock().stalled_uploads, [false]);
    assert!(read(&bucket).unwrap() == vec![7; LARGE_BYTES]);
}

#[test]
fn a_multipart_upload_completes_and_a_reader_notices_a_replacement() {
    let bytes = Vec::from_iter((0..9 << 20).map(|at: u32| (at >> 12) as u8));
    for quirk in [Quirk::RequiresChecksum, Quirk::RefusesConditions, Quirk::RefusesConditionalCompletion] {
        let mock = Mock::start(&[quirk]);
        let bucket = mock.connect();
        let _lock = lock(&bucket, DIR).unwrap();
        let file = bucket.create(FILE).unwrap();
        file.write_at(&bytes, 0).and_then(|()| file.sync()).unwrap();
        assert!(read(&bucket).unwrap() == bytes, "{quirk:?}");

        let opened = bucket.open(FILE, OpenMode::Read).unwrap();
        mock.state.lock().objects.get_mut("one/file").unwrap()[0] ^= 1;
        assert_eq!(opened.read_at(&mut [0], 1 << 20).unwrap_err().kind, IoErrorKind::AlreadyExists);
    }
}

#[test]
fn a_full_bucket_can_be_pruned_and_keeps_one_writer() {
    let mock = Mock::start(&[]);
    let [running, crashed, first, second] = [(); 4].map(|()| mock.connect());
    let _lock = lock(&running, DIR).unwrap();
    write(&running, b"old").unwrap();
    mock.switch_on(Quirk::Full);

    let token = mock.state.lock().objects[LOCK_KEY].clone();
    drop(lock(&crashed, DIR).unwrap());
    let _locks = [lock(&first, DIR).unwrap(), lock(&second, DIR).unwrap()];
    assert_eq!(kind_of(write(&first, b"new")), IoErrorKind::NoSpace);
    assert_eq!(mock.state.lock().objects[LOCK_KEY], token);

    remove(&first, "s3://bucket/one/other").unwrap();
    for loser in [&running, &second] {
        assert_eq!(kind_of(remove(loser, FILE)), IoErrorKind::WouldBlock);
    }
    assert_eq!(read(&first).unwrap(), b"old");

    remove(&first, FILE).unwrap();
    write(&first, b"first").unwrap();
    for loser in [&running, &second] {
        assert_eq!(kind_of(write(loser, b"lost")), IoErrorKind::WouldBlock);
        assert_eq!(kind_of(remove(loser, FILE)), IoErrorKind::WouldBlock);
    }
    assert_eq!(read(&first).unwrap(), b"first");
}

#[test]
fn an_unstored_lock_neither_deletes_a_new_token_nor_comes_back() {
    for last_token in [None, Some(b"last".to_vec())] {
        let mock = Mock::start(&[Quirk::StaysFull]);
        mock.state.lock().objects.extend(last_token.map(|token| (LOCK_KEY.to_owned(), token)));
        let bucket = mock.connect();
        let _lock = lock(&bucket, DIR).unwrap();

        mock.state.lock().objects.insert(LOCK_KEY.to_owned(), b"next".to_vec());
        assert_eq!(kind_of(remove(&bucket, FILE)), IoErrorKind::WouldBlock);
        assert_eq!(mock.state.lock().objects.remove(LOCK_KEY).unwrap(), b"next");
        assert_eq!(kind_of(remove(&bucket, FILE)), IoErrorKind::WouldBlock);
    }
}

#[test]
fn an_absent_lock_expires_unless_it_is_checked() {
    let bucket = Mock::start(&[Quirk::StaysFull]).connect();
    let _lock = lock(&bucket, DIR).unwrap();
    remove(&bucket, FILE).unwrap();

    let held = bucket.0.locks.lock()[DIR].clone();
    *held.state.lock() = State::Absent(std::time::Instant::now().checked_sub(UNCHECKED_MAX).unwrap());
    assert_eq!(kind_of(remove(&bucket, FILE)), IoErrorKind::WouldBlock);
}

#[test]
fn a_write_whose_condition_is_refused_fails_and_names_the_setting() {
    use Quirk::{RefusesConditionalCompletion, RefusesConditions, RefusesQuotedETag, RefusesUnquotedETag};
    for (quirks, size) in [
        (&[RefusesConditions][..], 1),
        (&[RefusesQuotedETag, RefusesUnquotedETag], 1),
        (&[RefusesConditionalCompletion], 9 << 20),
    ] {
        let mock = Mock::start(quirks);
        mock.state.lock().objects.insert("one/file".to_owned(), b"old".to_vec());
        let bucket = mock.connect_with(&[]);
        let _lock = lock(&bucket, DIR).unwrap();

        let file = bucket.create(FILE).unwrap();
        let error = file.write_at(&vec![7; size], 0).and_then(|()| file.sync()).unwrap_err();
        let advice = bucket.explain(&Error::io("write", FILE, error)).unwrap().next;
        assert!(advice.contains("AWS_CONDITIONAL_PUT=disabled"), "{quirks:?}: {advice}");
        assert_eq!(read(&bucket).unwrap(), b"old");
        remove(&bucket, FILE).unwrap();
    }
}

#[test]
fn ten_redirects_are_followed_with_the_method_and_the_body() {
    let mock = Mock::start(&[]);
    let bucket = mock.connect();
    for status in [307, 308] {
        mock.state.lock().redirects = (10, status, mock.port);
        write(&bucket, &status.to_le_bytes()).unwrap();
        mock.state.lock().redirects = (1, 303, mock.port);
        assert_eq!(read(&bucket).unwrap(), status.to_le_bytes());
        assert!(mock.state.lock().last_headers.contains_key("authorization"));
    }

    mock.state.lock().redirects = (11, 307, mock.port);
    assert_eq!(kind_of(read(&bucket)), IoErrorKind::InvalidInput);
}

#[test]
fn an_upload_fails_at_a_redirect_that_does_not_ask_to_repeat_it() {
    let mock = Mock::start(&[]);
    let bucket = mock.connect();
    write(&bucket, b"old").unwrap();
    for status in [301, 302, 303] {
        mock.state.lock().redirects = (1, status, mock.port);
        let explained = bucket.explain(&write(&bucket, b"new").unwrap_err()).unwrap();
        assert!(explained.next.contains("has not confirmed"), "{explained:?}");
        mock.state.lock().redirects = (1, status, mock.port);
        assert_eq!(read(&bucket).unwrap(), b"old");
    }
}

#[test]
fn a_redirect_to_another_server_drops_the_credentials() {
    let (first, second) = (Mock::start(&[]), Mock::start(&[]));
    first.state.lock().redirects = (1, 307, second.port);
    write(&first.connect_with(&[("AWS_SESSION_TOKEN", "token")]), b"data").unwrap();

    assert_eq!(second.state.lock().objects["one/file"], b"data");
    for name in ["authorization", "x-amz-security-token"] {
        let has_it = [&first, &second].map(|mock| mock.state.lock().last_headers.contains_key(name));
        assert_eq!(has_it, [true, false], "{name}");
    }
}

#[test]
fn the_user_agent_and_the_timeout_for_connections_can_be_set() {
    let mock = Mock::start(&[]);
    let bucket = mock.connect_with(&[("AWS_USER_AGENT", "orders"), ("AWS_CONNECT_TIMEOUT", "1m 30s")]);
    write(&bucket, b"data").unwrap();
    assert_eq!(mock.state.lock().last_headers["user-agent"], "orders");
}

#[test]
fn https_accepts_only_a_trusted_certificate_also_through_a_proxy() {
    let dir = tempfile::tempdir().unwrap();
    let [own, other] = ["own", "other"].map(|name| {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let path = dir.path().join(name).display().to_string();
        std::fs::write(&path, certified.cert.pem()).unwrap();
        (certified, path)
    });
    let key = PrivateKeyDer::Pkcs8(own.0.signing_key.serialize_der().into());
    #[allow(deprecated, reason = "the provider that all TLS connections use")]
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let tls = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let tls = tls.with_no_client_auth().with_single_cert(vec![own.0.cert.der().clone()], key);
    let mock = Mock::start_with(&[], Some(Arc::new(tls.unwrap())));
    let (endpoint, proxy) =
        (format!("https://127.0.0.1:{}", mock.port), format!("http://127.0.0.1:{}", mock.port));

    for (variables, is_trusted) in [
        (&[("AWS_CA_BUNDLE", &*own.1)][..], true),
        (&[("AWS_CA_BUNDLE", &own.1), ("AWS_PROXY_URL", &proxy)], true),
        (&[("AWS_ALLOW_INVALID_CERTIFICATES", "true")], true),
        (&[("AWS_CA_BUNDLE", &other.1)], false),
        (&[("AWS_CA_BUNDLE", &other.1), ("AWS_PROXY_URL", &proxy)], false),
        (&[], false),
    ] {
        let bucket = mock.connect_with(&[variables, &[("AWS_ENDPOINT_URL", &endpoint)]].concat());
        match write(&bucket, b"data") {
            Ok(()) => assert!(is_trusted && read(&bucket).unwrap() == b"data", "{variables:?}"),
            Err(error) => {
                let explained = bucket.explain(&error).unwrap();
                assert!(!is_trusted && explained.next.contains("AWS_CA_BUNDLE"), "{explained:?}");
            }
        }
    }
}

#[test]
fn plain_http_goes_through_a_proxy() {
    let (proxy, server) = (Mock::start(&[]), Mock::start(&[]));
    let url = format!("http://ann:pw@127.0.0.1:{}", proxy.port);
    write(&server.connect_with(&[("AWS_PROXY_URL", &url)]), b"data").unwrap();
    assert_eq!(proxy.state.lock().last_headers["proxy-authorization"], "Basic YW5uOnB3");
    assert_eq!([proxy, server].map(|mock| mock.state.lock().objects.len()), [1, 0]);
}

#[test]
fn an_empty_proxy_variable_is_unset_and_a_malformed_one_fails_the_requests_that_it_applies_to() {
    let (proxy, server) = (Mock::start(&[]), Mock::start(&[]));
    let (good, bad) = (&*format!("127.0.0.1:{}", proxy.port), "http://ann:secret@a host");
    for (variables, stored) in [
        (&[("HTTP_PROXY", ""), ("http_proxy", good)][..], [1, 0]),
        (&[("http_proxy", ""), ("all_proxy", ""), ("ALL_PROXY", good)], [1, 0]),
        (&[("http_proxy", good), ("no_proxy", ""), ("NO_PROXY", "127.0.0.1")], [0, 1]),
        (&[("http_proxy", good), ("all_proxy", bad)], [1, 0]),
        (&[("https_proxy", bad)], [0, 1]),
        (&[("http_proxy", bad), ("no_proxy", "127.0.0.1")], [0, 1]),
        (&[("http_proxy", bad), ("all_proxy", good)], [0, 0]),
        (&[("AWS_PROXY_URL", bad)], [0, 0]),
    ] {
        let bucket = server.connect_with(variables);
        if let Err(error) = write(&bucket, b"data") {
            let what = bucket.explain(&error).unwrap().what;
            assert!(what.contains(variables[0].0) && !what.contains("secret"), "{what}");
        }
        let found = [&proxy, &server].map(|mock| std::mem::take(&mut mock.state.lock().objects).len());
        assert_eq!(found, stored, "{variables:?}");
    }
}
