//! What a mount accepts and refuses, and the stored format.

use nokv_core::formats::crc::crc32c;
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_flash::{FlashVfs, Image, MountError};

use crate::chip::{BLANK, Chip, NOISE, Operation, Rewrite, Rng, TEARS};
use crate::{KIB, contents, put, sampled};

const BLOCK: usize = 4096;
/// Format version 1. Never rewrite it: a new version gets a new file.
const GOLDEN: &[u8] = include_bytes!("v1.img");

fn table() -> Vec<u8> {
    (0..5001u32).map(|i| (i % 256) as u8).collect()
}

/// An image that uses every op of the format.
fn sample() -> Vec<u8> {
    let chip: Chip = Chip::blank(64 * KIB);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    vfs.create_dir_all("db/tables").unwrap();
    put(&vfs, "db/tables/1", &table());
    put(&vfs, "db/gone", &[7; 100]);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    put(&vfs, "db/tmp", b"tiny");
    vfs.rename("db/tmp", "db/CURRENT").unwrap();
    vfs.unlink("db/gone").unwrap();
    let log = vfs.create("db/log").unwrap();
    log.allocate(0, 300).unwrap();
    for round in 1..=3 {
        log.write_at(&[round; 70], u64::from(round - 1) * 70).unwrap();
        log.write_at(&[round], 5).unwrap();
        log.sync().unwrap();
    }
    chip.state().bytes.clone()
}

fn journal_at(image: &[u8]) -> usize {
    image.chunks(BLOCK).position(|block| block.starts_with(b"\0NKF")).unwrap() * BLOCK
}

/// The error of a mount, which must leave the chip as it is.
fn refusal(image: Vec<u8>) -> Option<MountError> {
    let chip: Chip = Chip::with_image(image);
    let error = FlashVfs::mount(chip.clone()).err();
    let traffic = chip.state().traffic;
    assert_eq!((traffic.programmed, traffic.erased), (0, 0));
    error
}

#[test]
fn the_golden_image_is_read() {
    let vfs = FlashVfs::mount(<Chip>::with_image(GOLDEN.to_vec())).unwrap();
    let mut names: Vec<_> = vfs.list("db").unwrap().into_iter().map(|entry| entry.name).collect();
    names.sort();
    assert_eq!(names, ["CURRENT", "log", "tables"]);
    assert_eq!(contents(&vfs, "db/tables/1"), table());
    assert_eq!(contents(&vfs, "db/CURRENT"), b"tiny");
    let mut log = [&[1; 70][..], &[2; 70], &[3; 70], &[0; 90]].concat();
    log[5] = 3;
    assert_eq!(contents(&vfs, "db/log"), log);
}

#[test]
fn files_alone_are_still_written_in_format_1() {
    let image = sample();
    let headers: Vec<_> = image.chunks(BLOCK).filter(|block| block.starts_with(b"\0NKF")).collect();
    assert!(headers.len() == 1 && headers[0][..14] == GOLDEN[journal_at(GOLDEN)..][..14]);
}

#[test]
fn foreign_contents_are_refused_until_a_format() {
    for at in [0, 5000, 32 * KIB, 32 * KIB + 100, 60 * KIB + 16, 60 * KIB + 32, 64 * KIB - 1] {
        let mut image = vec![0xff; 64 * KIB];
        image[at] = 0x7f;
        assert_eq!(refusal(image), Some(MountError::Foreign));
    }
    for at in (0..64 * KIB).step_by(BLOCK) {
        let mut image = vec![0xff; 64 * KIB];
        image[at..at + 4000].fill(0x55);
        assert_eq!(refusal(image), Some(MountError::Foreign));
    }
    let noise = Rng(1).bytes(64 * KIB);
    assert_eq!(refusal(noise.clone()), Some(MountError::Foreign));
    let chip: Chip = Chip::with_image(noise.clone());
    assert_eq!(FlashVfs::mount_or_format(chip.clone(), |_| false).err(), Some(MountError::Foreign));
    put(&FlashVfs::mount_or_format(chip.clone(), |error| error == MountError::Foreign).unwrap(), "a", b"a");
    assert_eq!(contents(&FlashVfs::mount_or_format(chip, |_| true).unwrap(), "a"), b"a");
    for image in [noise, sample()] {
        let chip: Chip = Chip::with_image(image);
        assert!(FlashVfs::format(chip.clone()).unwrap().list("").unwrap().is_empty());
        assert!(chip.state().bytes.iter().filter(|byte| **byte != 0xff).count() < 200);
        assert!(FlashVfs::mount(chip).unwrap().list("").unwrap().is_empty());
    }
}

#[test]
fn damage_before_the_last_record_is_refused() {
    let image = sample();
    let start = journal_at(&image);
    let (mut last, mut at) = (0, start + 56);
    let mut covered: Vec<usize> = (start..start + 54).collect();
    while image[at] != 0xff {
        let len = usize::from(image[at]) + 5;
        covered.extend(at..at + len);
        (last, at) = (at, at + len.next_multiple_of(4));
    }
    assert!(last > start + 200);
    for at in covered.into_iter().filter(|at| *at < last) {
        let mut damaged = image.clone();
        damaged[at] ^= 1 << (at % 8);
        let error = refusal(damaged);
        let is_magic = at < start + 4 && error == Some(MountError::Foreign);
        assert!(is_magic || matches!(error, Some(MountError::Damaged { .. })), "byte {at}: {error:?}");
    }
}

#[test]
fn malformed_records_with_valid_checksums_cause_no_panic() {
    let (image, mut rng, mut refused) = (sample(), Rng(2), 0);
    let start = journal_at(&image);
    let next = |at: &usize| Some(at + (usize::from(image[*at]) + 5).next_multiple_of(4));
    let records: Vec<_> =
        std::iter::successors(Some(start + 56), next).take_while(|at| image[*at] != 0xff).collect();
    for _ in 0..1000 {
        let (mut image, at) = (image.clone(), records[rng.below(records.len())]);
        let len = usize::from(image[at]);
        image[at + 1 + rng.below(len)] = rng.byte() >> rng.below(8);
        let covered =
            [&image[start + 14..start + 18], &(at as u32).to_le_bytes(), &image[at..=at + len]].concat();
        image[at + len + 1..][..4].copy_from_slice(&crc32c(&covered).to_le_bytes());
        let Ok(vfs) = FlashVfs::mount(<Chip>::with_image(image)) else {
            refused += 1;
            continue;
        };
        if let Ok(log) = vfs.open("db/log", OpenMode::ReadWrite) {
            log.read_at(&mut [0; 400], 0).unwrap();
            log.write_at(&[1; 300], 0).unwrap();
        }
        vfs.sync_dir("").unwrap();
    }
    assert!((100..900).contains(&refused), "{refused}");
}

#[test]
fn other_versions_and_geometries_are_refused() {
    let mut image = sample();
    assert_eq!(
        FlashVfs::mount(Chip::<8>::with_image(image.clone())).err(),
        Some(MountError::GeometryChanged)
    );
    assert_eq!(refusal([&image[..], &[0x7f; BLOCK]].concat()), Some(MountError::Foreign));
    assert_eq!(refusal(image[..60 * KIB].to_vec()), Some(MountError::GeometryChanged));
    let start = journal_at(&image);
    image[start + 4] = 3;
    let crc = crc32c(&image[start..start + 50]);
    image[start + 50..][..4].copy_from_slice(&crc.to_le_bytes());
    assert_eq!(refusal(image), Some(MountError::UnsupportedVersion(3)));
    assert!(matches!(refusal(vec![0xff; 28 * KIB]), Some(MountError::UnsupportedChip(_))));
    assert!(matches!(FlashVfs::mount(Chip::<512>::blank(64 * KIB)), Err(MountError::UnsupportedChip(_))));
}

#[test]
fn a_file_that_holds_a_journal_is_not_mistaken_for_one() {
    let chip: Chip = Chip::blank(64 * KIB);
    let journal = &GOLDEN[journal_at(GOLDEN)..][..BLOCK];
    put(&FlashVfs::mount(chip.clone()).unwrap(), "image", &journal.repeat(8));
    assert_eq!(contents(&FlashVfs::mount(chip).unwrap(), "image"), journal.repeat(8));
}

#[test]
fn formatting_a_blank_chip_survives_two_power_cuts() {
    cut_format_twice(Rewrite::Panics);
    cut_format_twice(Rewrite::IsAllowed);
}

fn cut_format_twice(rewrite: Rewrite) {
    // Without an erase, a claim that is torn into noise cannot be told from foreign data.
    let cuts = || {
        let all = (0..12).flat_map(|operations| (0..TEARS).map(move |tear| (operations, tear)));
        all.filter(move |cut| rewrite == Rewrite::Panics || *cut != (0, NOISE))
    };
    for (seed, (first, second)) in
        cuts().flat_map(|first| cuts().map(move |second| (first, second))).enumerate().step_by(sampled(13, 1))
    {
        let mut chip: Chip = Chip::blank(64 * KIB).with_rewrite(rewrite);
        chip.state().rng = Rng(seed as u64);
        for cut in [first, second] {
            chip.state().cut = Some(cut);
            let error =
                crate::model::mount(&chip).map(|vfs| vfs.create_dir_all("d").and(vfs.sync_dir(""))).err();
            assert!(matches!(error, None | Some(MountError::Driver(_))), "{first:?}, {second:?}: {error:?}");
            chip = chip.restarted();
        }
        crate::model::open(&chip.restarted()).unwrap().set(b"a", b"a").unwrap();
        put(&FlashVfs::mount(chip.clone()).unwrap(), "a", b"a");
        assert_eq!(contents(&FlashVfs::mount(chip).unwrap(), "a"), b"a");
    }
}

#[test]
fn a_driver_error_stops_changes_but_not_reads() {
    let chip: Chip = Chip::blank(64 * KIB);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    put(&vfs, "a", &table());
    let file = vfs.create("b").unwrap();
    chip.state().cut = Some((1, 2));
    assert_eq!(file.write_at(&table(), 0).unwrap_err().kind, IoErrorKind::Other);
    chip.state().is_off = false;
    assert_eq!(file.sync().unwrap_err().kind, IoErrorKind::Other);
    assert_eq!(contents(&vfs, "a"), table());
}

/// A power cut in the last record of a checkpoint, and one in the erase of that journal, can leave a journal
/// that is unreadable at one mount and complete at the next.
#[test]
fn a_journal_that_becomes_readable_again_does_not_replace_a_later_one() {
    let mut revived = 0;
    for file_bytes in [10, 3000, 9000] {
        let chip: Chip = Chip::blank(64 * KIB);
        let mut vfs = FlashVfs::mount(chip.clone()).unwrap();
        for round in 0..400 {
            if round > 360 {
                vfs = FlashVfs::mount(chip.clone()).unwrap();
            }
            let before = chip.restarted();
            let old = journal_at(&before.state().bytes);
            chip.state().trace = Some(Vec::new());
            if round > 0 {
                vfs.unlink("tmp").unwrap();
            }
            put(&vfs, "tmp", &vec![1; file_bytes]);
            let trace = chip.state().trace.take().unwrap();
            let new = journal_at(&chip.state().bytes);
            if round == 0 || new == old {
                continue;
            }
            let until_old_is_erased =
                trace.iter().take_while(|op| !matches!(op, Operation::Erase(at, _) if *at == old));
            until_old_is_erased.for_each(|operation| before.state().run(operation).unwrap());
            before.state().bytes[new] = 1;
            let vfs = FlashVfs::mount(before.clone()).unwrap();
            put(&vfs, "later", b"synced");
            if before.state().bytes[new] == 1 {
                before.state().bytes[new] = 0;
                revived += 1;
            }
            assert_eq!(contents(&FlashVfs::mount(before).unwrap(), "later"), b"synced");
        }
    }
    assert!(revived > 0);
}

#[test]
fn a_half_erased_checkpoint_beside_its_predecessor_mounts() {
    let chip: Chip = Chip::with_image(sample());
    let before = chip.state().bytes.clone();
    FlashVfs::mount(chip.clone()).unwrap().sync_dir("").unwrap();
    let mut image = chip.state().bytes.clone();
    let (old, new) = (journal_at(&before), journal_at(&image));
    let end = image[..new + BLOCK].iter().rposition(|byte| *byte != 0xff).unwrap();
    // From the record after the checkpoint on.
    image[end / 4 * 4 - 4..new + BLOCK].fill(0);
    assert!(matches!(refusal(image.clone()), Some(MountError::Damaged { .. })));
    image[old..][..BLOCK].copy_from_slice(&before[old..][..BLOCK]);
    assert_eq!(contents(&FlashVfs::mount(<Chip>::with_image(image)).unwrap(), "db/tables/1"), table());
}

#[test]
fn repeatedly_torn_checkpoints_on_a_full_chip_spare_the_synced_files() {
    let mut chip: Chip = Chip::blank(64 * KIB);
    let data = Rng(1).bytes(48 * KIB);
    put(&FlashVfs::mount(chip.clone()).unwrap(), "a", &data);
    let synced = journal_at(&chip.state().bytes);
    for round in 0..20 {
        // Erase, header and checkpoint, which reads as complete for now.
        chip.state().cut = Some((3, BLANK));
        let vfs = FlashVfs::mount(chip.clone()).unwrap();
        assert_eq!(vfs.unlink("a").is_ok(), round == 0);
        vfs.sync_dir("").unwrap_err();
        chip = chip.restarted();
    }
    let mut image = chip.state().bytes.clone();
    for at in (0..64 * KIB).step_by(BLOCK).filter(|at| *at != synced) {
        image[at + 60] ^= u8::from(image[at] == 0);
    }
    assert!(contents(&FlashVfs::mount(<Chip>::with_image(image)).unwrap(), "a") == data);
}

#[test]
fn an_image_finds_its_geometry_and_is_mounted_by_the_driver() {
    let image = Image::blank(99 * 1536, 1536, 32).unwrap();
    put(&image.vfs(), "a", &[GOLDEN, &table()].concat());
    let again = Image::from_bytes(image.to_bytes()).unwrap();
    assert_eq!((again.write_bytes(), again.vfs().allocation_bytes()), (32, 3 * 1536));
    for vfs in [again.vfs(), FlashVfs::mount(Chip::<32, 4, 1536>::with_image(image.to_bytes())).unwrap()] {
        assert!(contents(&vfs, "a") == [GOLDEN, &table()].concat());
    }
}

#[test]
fn images_that_are_not_a_whole_chip_are_refused() {
    let error = |bytes: &[u8]| Image::from_bytes(bytes.to_vec()).err();
    assert_eq!(error(GOLDEN), None);
    for bytes in [&[][..], b"\0NKF", &[0xff; 64 * KIB]] {
        assert_eq!(error(bytes), Some(MountError::Foreign));
    }
    let (start, pad) = (journal_at(GOLDEN), &[0xff; BLOCK][..]);
    for bytes in [&GOLDEN[..start + 100], &[GOLDEN, pad].concat(), &[&pad[..8], GOLDEN].concat()] {
        assert_eq!(error(bytes), Some(MountError::GeometryChanged));
    }
    let mut damaged = GOLDEN.to_vec();
    damaged[start + 9] ^= 1;
    assert_eq!(error(&damaged), Some(MountError::Damaged { offset: start as u32 }));
    for (capacity, erase, write) in
        [(1 << 20, 0, 1), (1 << 20, 4096, 0), (1 << 20, usize::MAX, 1), (usize::MAX, 4096, 4)]
    {
        assert!(matches!(Image::blank(capacity, erase, write), Err(MountError::UnsupportedChip(_))));
    }
}
