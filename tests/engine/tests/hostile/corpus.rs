//! The seeds of whole databases hold every kind of file.

use std::collections::BTreeSet;

use nokv_harness::hostile::image;
use nokv_harness::hostile::seeds::seeds;

#[test]
fn a_corpus_image_round_trips_its_files() {
    for seed in seeds("open") {
        let files = image::parse(&seed);
        assert_eq!(image::encode(&files), seed);
        let kinds = ["CURRENT", "MANIFEST", ".sst", ".vlog", ".wal"];
        assert!(kinds.iter().all(|kind| files.iter().any(|file| file.path.contains(kind))));
        let mut fixed = files.clone();
        image::fix(&mut fixed);
        let changed: BTreeSet<_> =
            files.iter().zip(&fixed).filter(|(a, b)| a != b).map(|(a, _)| &a.path[..]).collect();
        assert!(changed.is_empty(), "right checksums were changed in {changed:?}");
    }
}
