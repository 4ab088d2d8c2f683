//! The manual's program for a directory and a cluster. A test compares the two texts.

use nokv::{CfId, CoreApi, IterOptions, WriteBatch};

const CF: CfId = CfId::DEFAULT;

/// Adds a guest, unless the room already has two.
fn book(db: &dyn CoreApi, guest: &str) -> nokv::Result<()> {
    db.transaction(&mut |tx| {
        let guests = tx.iter(IterOptions { prefix: Some(b"room/".to_vec()), ..Default::default() })?;
        if guests.collect::<nokv::Result<Vec<_>>>()?.len() < 2 {
            tx.set(CF, format!("room/{guest}").as_bytes(), b"booked")?;
            tx.del(CF, format!("waiting/{guest}").as_bytes())?;
        }
        Ok(())
    })
}

pub fn run_hotel(db: &dyn CoreApi) -> nokv::Result<()> {
    let guests = ["ada", "alan", "grace"];
    let mut batch = WriteBatch::new();
    for guest in guests {
        batch.put(CF, format!("waiting/{guest}").as_bytes(), b"")?;
    }
    db.write_batch(batch)?;
    let before = db.snapshot()?;

    std::thread::scope(|scope| {
        let bookings = guests.map(|guest| scope.spawn(move || book(db, guest)));
        bookings.into_iter().try_for_each(|booking| booking.join().expect("no panic"))
    })?;

    let waiting = IterOptions { prefix: Some(b"waiting/".to_vec()), ..Default::default() };
    assert_eq!(before.iter(waiting.clone())?.count(), 3);
    assert_eq!(db.iter(waiting)?.count(), 1);
    Ok(())
}
