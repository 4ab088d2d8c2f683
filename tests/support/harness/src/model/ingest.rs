//! Ingests of one or more tables.

use std::collections::BTreeSet;

use nokv_db::{Compression, Error, MemIndex, ReplacedRange, TableWriter, Version, Vfs};

use super::choices;
use super::run::Run;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    pub(super) fn ingest(&mut self) {
        let (cf, (start, end), before) = (self.family(), self.range(), self.model.seq());
        let replace = (start < end && self.one_in(2)).then_some(ReplacedRange { cf, start, end });
        let mut keys: BTreeSet<_> = (0..40).map(|_| (self.family(), self.key())).collect();
        if let Some(ReplacedRange { cf, start, end }) = &replace {
            keys.retain(|(family, key)| family == cf && (start..end).contains(&key));
            keys.insert((*cf, start.clone()));
            self.model.delete_range(*cf, start, end);
        }
        self.note(|_| format!("ingest of {} keys, replacing: {}", keys.len(), replace.is_some()));
        let (mut paths, seq) = (Vec::new(), self.model.seq());
        for part in Vec::from_iter(keys).chunks(10 + self.course.below(40) as usize) {
            let (path, seed) = (format!("{}/load{}", self.setup.dir, paths.len()), Some(self.course.next()));
            let mut table =
                TableWriter::create_seeded(&self.setup.fs, &path, Compression::None, seed).expect("a table");
            for (cf, key) in part {
                self.model.rewind(seq);
                if self.one_in(5) {
                    table.delete(*cf, key).expect("delete");
                    self.model.delete(*cf, key, Version::MAX);
                } else {
                    let value = choices::value(&mut self.course);
                    table.put(*cf, key, &value).expect("put");
                    self.model.put(*cf, key, Version::MAX, 0, 0, value);
                }
            }
            table.finish().expect("finish");
            paths.push(path);
        }
        self.db()
            .ingest(&Vec::from_iter(paths.iter().map(String::as_str)), replace.as_ref())
            .expect("ingest");
        paths.iter().for_each(|path| self.setup.fs.unlink(path).expect("unlink"));
        self.unlogged = false;
        assert!(
            matches!(self.db().changes_since(before), Err(Error::InvalidArgument(_))),
            "a follower missed it"
        );
    }
}
