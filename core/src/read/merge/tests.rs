//! A merge against the union of its sources.

use super::*;
use alloc::collections::BTreeSet;
use nokv_formats::{CfId, EntryRef, KeyBuf};
use proptest::prelude::*;

/// Keys only.
struct Keys {
    keys: Vec<KeyBuf>,
    at: Option<usize>,
}

impl Cursor for Keys {
    fn valid(&self) -> bool {
        self.at.is_some()
    }
    fn seek_first(&mut self) -> Result<()> {
        self.at = (!self.keys.is_empty()).then_some(0);
        Ok(())
    }
    fn seek_last(&mut self) -> Result<()> {
        self.at = self.keys.len().checked_sub(1);
        Ok(())
    }
    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.at = self.keys.iter().position(|k| k.as_ref() >= key);
        Ok(())
    }
    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.at = self.keys.iter().rposition(|k| k.as_ref() <= key);
        Ok(())
    }
    fn next_key(&mut self) -> Result<()> {
        self.at = self.at.map(|i| i + 1).filter(|i| *i < self.keys.len());
        Ok(())
    }
    fn prev_key(&mut self) -> Result<()> {
        self.at = self.at.and_then(|i| i.checked_sub(1));
        Ok(())
    }
    fn key(&self) -> KeyRef<'_> {
        self.keys[self.at.unwrap()].as_ref()
    }
    fn entry(&self) -> Option<EntryRef<'_>> {
        None
    }
    fn next_entry(&mut self) -> Result<()> {
        Ok(())
    }
}

#[derive(Debug, Clone)]
enum Step {
    First,
    Last,
    Seek(u8),
    SeekForPrev(u8),
    Next,
    Prev,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(
        prop_oneof![
            1 => Just(Step::First),
            1 => Just(Step::Last),
            2 => any::<u8>().prop_map(Step::Seek),
            2 => any::<u8>().prop_map(Step::SeekForPrev),
            8 => Just(Step::Next),
            8 => Just(Step::Prev),
        ],
        1..60,
    )
}

proptest! {
    #[test]
    fn a_merge_cursor_matches_the_union_of_its_sources(sets in prop::collection::vec(any::<BTreeSet<u8>>(), 0..5), steps in steps()) {
        let union: Vec<u8> = sets.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter().collect();
        let mut merge = MergeCursor::new(sets.iter().map(|set| Keys {
            keys: set.iter().map(|k| KeyRef::new(CfId(0), &[*k]).to_buf()).collect(), at: None,
        }).collect());
        let mut model: Option<usize> = None;
        for step in steps {
            match step {
                Step::First => { merge.seek_first().unwrap(); model = (!union.is_empty()).then_some(0); }
                Step::Last => { merge.seek_last().unwrap(); model = union.len().checked_sub(1); }
                Step::Seek(k) => {
                    merge.seek(KeyRef::new(CfId(0), &[k])).unwrap();
                    model = union.iter().position(|u| *u >= k);
                }
                Step::SeekForPrev(k) => {
                    merge.seek_for_prev(KeyRef::new(CfId(0), &[k])).unwrap();
                    model = union.iter().rposition(|u| *u <= k);
                }
                Step::Next if model.is_some() => {
                    merge.next_key().unwrap();
                    model = model.map(|i| i + 1).filter(|i| *i < union.len());
                }
                Step::Prev if model.is_some() => {
                    merge.prev_key().unwrap();
                    model = model.and_then(|i| i.checked_sub(1));
                }
                _ => {}
            }
            prop_assert_eq!(merge.valid(), model.is_some());
            if let Some(i) = model {
                prop_assert_eq!(merge.key().user_key, &[union[i]][..]);
                let holders: Vec<usize> = (0..merge.width()).map(|i| merge.source(i).0).collect();
                let want: Vec<usize> = (0..sets.len()).filter(|n| sets[*n].contains(&union[i])).collect();
                prop_assert_eq!(holders, want);
            }
        }
    }
}
