//! A bucket against the mock, one behaviour of a store at a time.

use std::sync::Arc;

use nokv_archive::files::{is_damage, list, lock, read_file, remove, write_file};
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_db::{Error, Result};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use self::mock::{LARGE_BYTES, Mock, Quirk};
use super::Bucket;

mod lifetime;
mod mock;

const DIR: &str = "s3://bucket/one";
const FILE: &str = "s3://bucket/one/file";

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
        (&[RefusesQuotedETag, RefusesUnquotedETag], true),
        (&[RefusesConditions], false),
        (&[IgnoresConditions], false),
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
    for quirk in [Quirk::RefusesQuotedETag, Quirk::RefusesUnquotedETag] {
        for earlier_versions in 0..3 {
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
                assert!(late.join().unwrap().map_or_else(|error| nokv_archive::is_taken(&error), |()| true));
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
    let bucket = mock.connect_with(&[("AWS_MAX_ATTEMPTS", "1")]);
    mock.state.lock().objects.extend((0..5).map(|name| (format!("one/{name}"), vec![0])));
    for quirk in [Quirk::SlowListing, Quirk::LostListing] {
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

    drop(lock(&crashed, DIR).unwrap());
    let _locks = [lock(&first, DIR).unwrap(), lock(&second, DIR).unwrap()];
    assert_eq!(running.unlink(FILE).unwrap_err().kind, IoErrorKind::NotFound);
    assert_eq!(kind_of(write(&first, b"new")), IoErrorKind::NoSpace);
    assert_eq!(read(&first).unwrap(), b"old");

    remove(&first, FILE).unwrap();
    write(&second, b"second").unwrap();
    for loser in [&running, &first] {
        assert_eq!(kind_of(write(loser, b"lost")), IoErrorKind::WouldBlock);
        assert_eq!(kind_of(remove(loser, FILE)), IoErrorKind::WouldBlock);
    }
    assert_eq!(read(&second).unwrap(), b"second");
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
    let bucket = server.connect_with(&[("AWS_PROXY_URL", &format!("http://127.0.0.1:{}", proxy.port))]);
    write(&bucket, b"data").unwrap();
    assert_eq!([proxy, server].map(|mock| mock.state.lock().objects.len()), [1, 0]);
}
